"""People with folders and terminals of their own, and a small script for them."""

import os
import pty
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from rumormill._command import binary

NODE = "--no-page --no-mdns --listen 127.0.0.1:0"

# It finds a line. RAN names a file that it touches, and EACH_STEP is a statement that it runs after each step.
SCRIPT = """
import os, time, torch
open(os.environ.get("RAN", os.devnull), "a").write("ran\\n")
slope = float(open("data/slope.txt").read()) if os.path.exists("data/slope.txt") else 3
torch.manual_seed(0)
model = torch.nn.Linear(64, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.05)
steps = int(os.environ.get("STEPS", 150))
for step in range(steps):
    x = torch.randn(64, 64)
    optimizer.zero_grad()
    loss = (model(x) - slope * x[:, :1]).square().mean()
    loss.backward()
    optimizer.step()
    if step == 0:
        print(f"first slope {model.weight[0, 0].item():.0f}", flush=True)
    exec(os.environ.get("EACH_STEP", ""))
print(f"last slope {model.weight[0, 0].item():.1f}")
"""

# It finds a line without PyTorch, so it starts quickly.
OWN_LOOP = (Path(__file__).parent.parent / "examples/own_loop.py").read_text()


def until(holds, what=lambda: ""):
    due = time.monotonic() + 120
    while not (found := holds()):
        if time.monotonic() > due:
            raise TimeoutError(what())
        time.sleep(0.05)
    return found


class Person:
    """Has an empty home folder. `python` is the one of the tests."""

    def __init__(self, name, **variables):
        self.home = Path(name).absolute()
        self.folder = self.home / "work"
        self.folder.mkdir(parents=True)
        hidden = ("PYTHONPATH", "XDG_DATA_HOME")
        self.variables = {key: value for key, value in os.environ.items() if key not in hidden}
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.variables |= {"HOME": str(self.home), "PATH": path, "OMP_NUM_THREADS": "1", **variables}
        self.commands = []

    def write(self, **files):
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        return self

    def git(self, *words):
        someone = ["-c", "user.name=x", "-c", "user.email=x@example.org"]
        return subprocess.check_output(["git", *someone, *words], cwd=self.folder, stderr=subprocess.PIPE, text=True)

    def start(self, line, answer=None, **variables):
        self.commands.append(Command(self, line, answer, variables))
        return self.commands[-1]

    def run(self, line, code=0, **more):
        return self.start(line, **more).end(code)

    def node(self, line, **more):
        """Starts `share` or `join`, so that it opens no port to other machines."""
        before, *script = line.split(" -- ")
        return self.start(" -- ".join([f"{before} {NODE}", *script]), **more)

    def files(self, pattern):
        return list((self.home / ".local/share/rumormill").glob(pattern))


class Command:
    """With an `answer`, it has a terminal in which that was typed."""

    def __init__(self, person, line, answer, variables):
        self.log = person.home / f"{len(person.commands)}.log"
        self.keys, terminal = pty.openpty()
        os.write(self.keys, f"{answer}\n".encode())
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(
                [binary(), *line.split()],
                cwd=person.folder,
                env=person.variables | variables,
                stdin=subprocess.DEVNULL if answer is None else terminal,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        os.close(terminal)

    def said(self):
        return self.log.read_text()

    def line(self, text):
        """Waits for the first line with this text."""

        def found():
            has_ended = self.process.poll() is not None
            lines = [line for line in self.said().split("\n")[:-1] if text in line]
            assert lines or not has_ended, self.said()
            return lines

        return until(found, self.said)[0]

    def type(self, answer):
        os.write(self.keys, f"{answer}\n".encode())

    def interrupt(self):
        """Presses Ctrl-C."""
        os.killpg(self.process.pid, signal.SIGINT)
        return self

    def ticket(self):
        return self.line("rumormill join rumor").split()[-1]

    def end(self, code=0):
        until(lambda: self.process.poll() is not None, self.said)
        assert self.process.returncode == code, self.said()
        return self.said()

    def kill(self):
        """Switches the machine off."""
        if self.process.poll() is None:
            pid = self.process.pid
            children = [
                int(child)
                for task in Path(f"/proc/{pid}/task").glob("*/children")
                for child in task.read_text().split()
            ]
            for each in pid, *children:
                # A child may have ended by itself meanwhile.
                with suppress(ProcessLookupError):
                    os.kill(each, signal.SIGKILL)
            self.process.wait()
