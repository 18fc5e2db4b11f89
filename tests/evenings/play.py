"""Plays an evening with the commands that people type, and notes what they would see."""

import dataclasses
import functools
import itertools
import json
import math
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from draw import TURN_S, Evening

SCRIPT = Path(__file__).with_name("script.py")
TICKET = re.compile(r"rumor[0-9A-Za-z]{30,}(?=\s)")
# The longest wait for a ticket or a first step, in seconds.
START_MAX_S = 180
# `join` gives up with this exit code, within this number of seconds.
UNREACHABLE, JOIN_S = 4, 30
# A command ends within this number of seconds after a signal, and waits so long for the run to take its last steps.
SHUTDOWN_S, LAST_STEPS_S = 90, 120
# The pages are on this machine.
PAGES = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@dataclass
class Seen:
    """What a member has seen. Times are those of `time.time`."""

    folder: Path
    # Its page in each second, with the time.
    views: list[tuple[float, dict[str, Any]]] = field(default_factory=list)
    # From when to when its machine has slept.
    asleep: tuple[float, float] = (0.0, 0.0)
    # From when to when its node was off, until its script took a step again.
    off: tuple[float, float] = (0.0, 0.0)
    # When its script was killed.
    killed_at: float | None = None
    # Whether its user has ended its last command.
    is_stopped: bool = False
    # The exit code of its last command. None if that has not ended.
    code: int | None = None
    # Whether all members had left when it came.
    has_missed_all: bool = False

    def log(self) -> str:
        return read(self.folder / "log")

    def steps(self) -> list[dict[str, Any]]:
        """The lines of `script.py`, without one that is being written."""
        return [json.loads(line) for line in read(self.folder / "steps.jsonl").split("\n")[:-1]]

    @functools.cached_property
    def spans(self) -> list[tuple[float, float]]:
        """After the evening: the times of the first and the last step of each start of its script."""
        starts = [list(steps) for _, steps in itertools.groupby(self.steps(), key=lambda step: step["loaded"])]
        return [(steps[0]["at"], steps[-1]["at"]) for steps in starts]


def read(path: Path) -> str:
    return path.read_text() if path.exists() else ""


def wait_for(what: str, holds: Callable[[], object]) -> None:
    due = time.time() + START_MAX_S
    while not holds():
        if time.time() > due:
            raise TimeoutError(f"{what} has not come within {START_MAX_S} s")
        time.sleep(0.1)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


class Hang(Exception):
    """A command does not end."""


class Friend:
    """A member's terminal. `gone` has an event for each time that a member of an evening apart shuts down."""

    def __init__(
        self,
        evening: Evening,
        number: int,
        program: Path,
        seen: list[Seen],
        stop: threading.Event,
        gone: list[tuple[threading.Event, threading.Event]],
    ) -> None:
        self.evening, self.number, self.program, self.stop, self.gone = evening, number, program, stop, gone
        self.member, self.seen, self.creator = evening.members[number], seen[number], seen[0]
        self.all = seen
        self.process: subprocess.Popen[bytes] | None = None
        self.page = ""

    def play(self) -> None:
        try:
            with suppress(Hang):
                self.take_part()
        finally:
            self.signal(signal.SIGKILL)
            for event in self.gone[self.number]:
                event.set()

    def take_part(self) -> None:
        member = self.member
        if self.number:
            wait_for("the ticket", lambda: TICKET.search(self.creator.log()))
        if not member.joins_at:
            self.start()
        wait_for("the creator's first step", self.creator.steps)
        began = self.creator.steps()[0]["at"]
        if member.joins_at:
            self.stop.wait(began + member.joins_at - time.time())
            self.join()
        if self.evening.parting_at:
            self.take_turn(began + self.evening.parting_at)
        elif member.accident and self.watch(until=began + member.accident_at):
            self.have_accident()
        # The slowest script alone would have ended by then.
        slowest_s = self.evening.steps * max(own.step_s for own in self.evening.members)
        pauses_s = sum(own.away_s + sum(s for _, s in own.evaluations) for own in self.evening.members)
        self.watch(until=time.time() + slowest_s + pauses_s + LAST_STEPS_S + START_MAX_S)
        self.seen.code = self.process.poll() if self.process else None

    def take_turn(self, parting_at: float) -> None:
        """Shuts down with all others, and returns when nobody else is online."""
        self.watch(until=parting_at)
        self.seen.off = time.time(), math.inf
        self.shut_down()
        self.gone[self.number][0].set()
        earlier = self.evening.turns[: self.evening.turns.index(self.number)]
        for event in [first for first, _ in self.gone] + [self.gone[number][1] for number in earlier]:
            event.wait()
        self.restart()
        if self.number != self.evening.turns[-1] and self.watch(until=time.time() + TURN_S):
            self.seen.is_stopped = True
            self.shut_down()

    def shut_down(self) -> None:
        """A system asks all processes to end."""
        self.signal(signal.SIGTERM)
        if self.watch(until=time.time() + SHUTDOWN_S):
            raise Hang

    def restart(self) -> None:
        """Gives the same command again, and waits until its script takes a step."""
        taken = len(self.seen.steps())
        self.start()
        due = time.time() + START_MAX_S
        while len(self.seen.steps()) == taken and self.watch(until=time.time() + 1):
            if time.time() > due or self.stop.is_set():
                raise Hang

    def join(self) -> None:
        """A ticket leads to the creator. If that is away, `join` says so, and the friend does what it advises."""
        creator = self.evening.members[0]
        back_at = self.creator.steps()[0]["at"] + creator.accident_at + creator.away_s
        self.start()
        while creator.accident and time.time() < back_at + JOIN_S and not self.stop.is_set():
            if self.watch(until=time.time() + 1):
                if self.seen.steps():
                    return
            elif not self.process or self.process.returncode != UNREACHABLE:
                return
            elif creator.accident != "ctrl-c":
                self.start()
            else:
                return self.ask_for_ticket()

    def ask_for_ticket(self) -> None:
        """Any member that still trains can invite."""
        for other in self.all:
            if other.steps() and other.code is None and other is not self.creator:
                command: list[str | Path] = [self.program, "invite", "--data-dir=node"]
                said = subprocess.run(command, cwd=other.folder, capture_output=True, text=True, check=True)
                return self.start(TICKET.findall(said.stdout)[0])
        self.seen.has_missed_all = True

    def start(self, ticket: str | None = None) -> None:
        evening, folder, self.page = self.evening, self.seen.folder, f"127.0.0.1:{free_port()}"
        founders = sum(not own.joins_at for own in evening.members)
        words = ["share", f"--members={founders}"]
        words = ["join", ticket or TICKET.findall(self.creator.log())[0]] if self.number else words
        words += ["--data-dir=node", "--no-mdns", "--listen=127.0.0.1:0", f"--page={self.page}"]
        words += [f"--member-name={folder.name}"] + [f"--up-limit={evening.up_limit}kB/s"] * bool(evening.up_limit)
        own = {"steps": evening.steps, "seed": 10 * evening.seed + self.number}
        own_script = json.dumps(own | dataclasses.asdict(self.member))
        home = {"HOME": str(folder), "XDG_DATA_HOME": str(folder), "OMP_NUM_THREADS": "1"}
        with (folder / "log").open("a") as log:
            self.process = subprocess.Popen(
                [self.program, *words, "--", sys.executable, "-B", SCRIPT, own_script],
                cwd=folder,
                env=os.environ | home,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def have_accident(self) -> None:
        assert self.process
        if self.member.accident == "ctrl-c":
            # Without a terminal, the node passes it on.
            self.process.send_signal(signal.SIGINT)
            self.seen.is_stopped = True
        elif self.member.accident == "sleeps":
            since = time.time()
            self.signal(signal.SIGSTOP)
            self.stop.wait(self.member.away_s)
            self.signal(signal.SIGCONT)
            self.seen.asleep = since, time.time()
        else:
            since = time.time()
            if self.member.accident == "shutdown":
                self.shut_down()
            else:
                self.signal(signal.SIGKILL, spares_node=self.member.accident == "killed")
                self.seen.killed_at = time.time()
                if self.watch(until=time.time() + SHUTDOWN_S):
                    raise Hang
            self.stop.wait(self.member.away_s)
            self.restart()
            if self.member.accident != "killed":
                self.seen.off = since, time.time()

    def signal(self, number: signal.Signals, spares_node: bool = False) -> None:
        """Signals the script and its node, which are the processes of the command's session."""
        if self.process:
            subprocess.run(
                ["pkill", f"-{int(number)}", "-P" if spares_node else "-s", str(self.process.pid)], check=False
            )

    def watch(self, until: float) -> bool:
        """Looks at the page. Returns whether the command still runs."""
        assert self.process
        while self.process.poll() is None and time.time() < until and not self.stop.wait(min(1, until - time.time())):
            with suppress(OSError, ValueError), PAGES.open(f"http://{self.page}/view.json", timeout=2) as page:
                view = json.load(page) | {"points": []}
                self.seen.views.append((time.time(), view))
        return self.process.poll() is None


def play(evening: Evening, program: Path, folder: Path, stop: threading.Event) -> list[Seen]:
    """Each member works in a folder of its own, within this one. `stop` ends all."""
    seen = [Seen(folder / f"m{number}") for number in range(len(evening.members))]
    for own in seen:
        own.folder.mkdir(parents=True)
    gone = [(threading.Event(), threading.Event()) for _ in seen]
    with ThreadPoolExecutor(len(seen)) as terminals:
        list(terminals.map(Friend.play, [Friend(evening, at, program, seen, stop, gone) for at in range(len(seen))]))
    return seen
