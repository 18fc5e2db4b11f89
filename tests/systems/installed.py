"""Tries the installed package as a user would, in an empty folder, on any system: python installed.py [CHECK ...]"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PROGRAM = shutil.which("rumormill") or sys.exit("rumormill is not on the PATH")
SCRIPT = ["--", "python", "train.py", "--steps", "300"]
NOTEBOOK = """
import rumormill, torch
model, rows = torch.nn.Linear(4, 1), torch.randn(64, 4)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
def loss(numbers=slice(None)):
    return (model(rows[numbers])[:, 0] - rows[numbers, 0]).square().mean()
with rumormill.together(model, members=1, listen="127.0.0.1:0"):
    for _ in range(100):
        optimizer.zero_grad()
        loss().backward()
        optimizer.step()
assert loss() < 0.01, loss()
model.reset_parameters()
rumormill.local(model, loss, rows=64, nodes=2, rounds=100)
assert loss() < 0.1, loss()
"""


def run(*words, code=0, program=PROGRAM):
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    ended = subprocess.run([program, *words], **pipes, encoding="utf-8", errors="replace", timeout=900)
    assert ended.returncode == code, f"{words}: {ended.returncode}\n{ended.stdout}"
    return ended.stdout


def ticket_in(printed):
    return next(line for line in printed.splitlines() if line.startswith("rumormill join ")).split()[2]


def wait_until(condition):
    due = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < due, run("list")
        time.sleep(0.2)


def main_job():
    assert "IDENTICAL: all 8" in run("local")
    run("example")
    assert "IDENTICAL" in run("local", "--data", "mine.csv", "--nodes", "2", "--processes")
    assert len(run("predict", "--data", "new.csv").splitlines()) > 10


def background():
    """Other commands read the key and the entry of a node that holds their locks."""
    run("start", "share", "--data-dir", "a b", "--admission", "invited", "--members", "2", "--rounds", "60")
    try:
        assert "process" in run("list")
        assert json.loads(run("status", "--json", "--data-dir", "a b"))["certified"] == 0
        ticket = ticket_in(run("invite", "--data-dir", "a b"))
        assert "stopped" in run("stop") and "process" not in run("list")
        run("start", "resume", "a b")
        assert "2 members" in run("join", ticket)
    finally:
        run("stop", "--all")
    run("verify", "a b")


def program():
    shutil.copy(Path(__file__).parents[2] / "node/python/examples/plain.py", "plain.py")
    command = f'"{sys.executable}" "{Path("plain.py").absolute()}"'
    assert "IDENTICAL" in run("local", "--nodes", "2", "--rounds", "20", "--program", command)


def script():
    run("example")
    assert "all 2 scripts have ended with the run's last model" in run("local", *SCRIPT)
    assert Path("model.pt").exists()


def project():
    run("example")
    printed = run("start", "share", "--with-code", "--include", "train.py", "--data-dir", "a", *SCRIPT)
    try:
        trust = next(line for line in printed.splitlines() if "--trust" in line).split()[-1]
        assert "ended with the run's last model" in run("join", ticket_in(printed), "--trust", trust)
        wait_until(Path("model.pt").exists)
    finally:
        run("stop", "--all")


def notebook():
    run("-c", NOTEBOOK, program=sys.executable)


CHECKS = {check.__name__: check for check in [main_job, background, program, script, project, notebook]}
for name in sys.argv[1:] or CHECKS:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        Path(folder, "my work").mkdir()
        os.chdir(Path(folder, "my work"))
        os.environ.pop("XDG_DATA_HOME", None)
        home = "LOCALAPPDATA" if sys.platform == "win32" else "HOME"
        # Without uv, the friend of `project` takes this Python.
        path = os.pathsep.join(part for part in os.get_exec_path() if not shutil.which("uv", path=part))
        os.environ |= {home: folder, "RUMORMILL_LISTEN": "127.0.0.1:0", "PATH": path}
        began = time.monotonic()
        CHECKS[name]()
        print(f"{name}: ok, {time.monotonic() - began:.0f} s", flush=True)
        os.chdir(Path(folder).parent)
