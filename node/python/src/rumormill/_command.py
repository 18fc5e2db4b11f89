"""Runs the program `rumormill`, with this process as its model or its script."""

import importlib.metadata
import json
import os
import shutil
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

from ._server import Server
from ._system import PROGRAM, interrupt, start_node

# The exit code of a local run that was stopped before its end.
STOPPED = 5
# Keywords that only the friend who starts a run needs. The others may pass them, too.
OF_SHARE = {"members", "admission", "uses", "run", "train_on", "no_overlap", "no_orthogonalize", "evaluations"}
# Keywords that people expect, and that only a loop of their own can have.
OF_LOOP = {"optimizer", "scheduler", "weight_decay", "momentum", "device"}


class Error(RuntimeError):
    """The program `rumormill` has failed. The text is its message."""

    x: Any = None
    """After `minimize`: the point so far."""


class Node:
    """A command of the program. It is connected to this process, and ends with its `with` block."""

    def __init__(
        self,
        command: str,
        flags: dict[str, Any],
        last: list[str],
        ticket: str | None,
        on_ticket: Callable[[str], None],
    ) -> None:
        if ticket is not None and not ticket.strip():
            raise ValueError("the ticket is empty; the friend who starts the run gets one")
        if command == "join":
            flags = {name: value for name, value in flags.items() if name not in OF_SHARE}
        # All users of the machine could read a ticket among the arguments.
        variables = dict(os.environ) | ({"RUMORMILL_TICKET": ticket} if ticket else {})
        self.process, self.connection = start_node([binary(), command, "--json", *arguments(flags), *last], variables)
        assert self.process.stdout and self.process.stderr
        # Any other node ends when its connection does.
        self.outlasts_script = last == ["--", "-"] and bool(flags.get("stay"))
        self.was_interrupted = False
        self.readers = ThreadPoolExecutor(2)
        self.output = self.readers.submit(read_result, self.process.stdout, on_ticket)
        self.message = self.readers.submit(show_progress, self.process.stderr)

    def failure(self) -> str | None:
        """Waits for the end of the command, and returns why it has failed, if it has."""
        code = self.process.wait()
        if code in (0, STOPPED) and self.output.result() is not None:
            return None
        return self.message.result() or f"rumormill has ended with code {code}; its last lines are above"

    def stop(self) -> None:
        """Lets the node stop with its model. It is asked only once, because a second interrupt would end it at once."""
        if not self.was_interrupted:
            self.was_interrupted = True
            interrupt(self.process)

    def __enter__(self) -> "Node":
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with self.process, self.readers, self.connection:
            try:
                # The node notices this, gives up its vote, and keeps the model so far under a name.
                with suppress(OSError):
                    self.connection.shutdown(socket.SHUT_RDWR)
                if kind is not None and self.outlasts_script:
                    self.stop()
                # Its supervisor limits this wait.
                self.process.wait()
            finally:
                self.process.kill()
        if kind is None and self.process.returncode in (-signal.SIGINT, 128 + signal.SIGINT):
            raise KeyboardInterrupt
        if kind is None and (failure := self.failure()):
            raise Error(failure)


def run(
    command: str,
    flags: dict[str, Any],
    server: Server,
    on_ticket: Callable[[str], None] | None = None,
    ticket: str | None = None,
) -> dict[str, Any]:
    """Answers a command's questions until it ends, and returns its result."""
    if names := [name for name in flags if name in OF_LOOP]:
        raise TypeError(
            f"there is no {names[0]}=, because the node takes these steps; "
            "to keep your own optimizer and device, put `with rumormill.together(model):` around your loop"
        )
    with (
        Node(command, flags, ["--program=-"], ticket, on_ticket or print_ticket) as node,
        passing_interrupts(node),
        node.connection.makefile("rb") as questions,
        node.connection.makefile("wb", 0) as answers,
    ):
        server.serve(questions, answers)
        node.process.wait()
    if flags.get("export") and os.path.exists(path := os.path.join(flags["export"], "model.safetensors")):
        server.model.complete_export(path)
    return node.output.result() or {}


def binary() -> str:
    """The program: that of RUMORMILL_BINARY, of this package, or on the PATH."""
    if named := os.environ.get("RUMORMILL_BINARY"):
        return named
    with suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("rumormill") or []:
            if file.name == PROGRAM and os.path.isfile(path := str(file.locate())):
                return path
    if found := shutil.which("rumormill"):
        return found
    raise Error("the program rumormill is missing; install this package with pip, or set RUMORMILL_BINARY")


def arguments(flags: dict[str, Any]) -> Iterator[str]:
    """Keywords as flags. `from_` is `--from`, and a list repeats its flag."""
    for name, values in flags.items():
        flag = "--" + name.rstrip("_").replace("_", "-")
        for value in values if isinstance(values, list | tuple) else [values]:
            if value is True:
                yield flag
            elif value is not None and value is not False:
                yield f"{flag}={value}"


@contextmanager
def passing_interrupts(node: Node) -> Iterator[None]:
    """The first interrupt lets the node stop with its model. The second one raises KeyboardInterrupt."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def stop(*_: object) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        node.stop()

    before = signal.signal(signal.SIGINT, stop)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def read_result(lines: Iterable[str], on_ticket: Callable[[str], None]) -> dict[str, Any] | None:
    result = None
    for line in lines:
        if line.startswith("{"):
            result = json.loads(line)
        elif line.startswith("rumormill join "):
            try:
                on_ticket(line.split()[-1])
            except Exception:
                traceback.print_exc()
                print(f"on_ticket has failed, so send this line yourself: {line}", end="", file=sys.stderr, flush=True)
    return result


def print_ticket(ticket: str) -> None:
    print(f'rumormill.join("{ticket}", model, loss, rows=...)', flush=True)


def show_progress(lines: Iterable[str]) -> str:
    """Copies the node's lines to `sys.stderr`, which a notebook shows. Returns its error message instead."""
    message = ""
    for line in lines:
        if line.startswith("error: "):
            message = line.removeprefix("error: ").strip()
        else:
            print(line, end="", file=sys.stderr, flush=True)
    return message
