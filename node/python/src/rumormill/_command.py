"""Runs the program `rumormill`, with this process as its model."""

import importlib.metadata
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

from ._server import Server

# The exit code of a local run that was stopped before its end.
STOPPED = 5


class Error(RuntimeError):
    """The program `rumormill` has failed. The text is its message."""


def run(
    command: list[str],
    flags: dict[str, Any],
    server: Server,
    on_ticket: Callable[[str], None] | None = None,
    ticket: str | None = None,
) -> dict[str, Any]:
    """Answers a command's questions until it ends, and returns its result."""
    ours, theirs = socket.socketpair()
    with theirs:
        # In a session of its own it gets Ctrl-C only from here, so once, in a terminal as in a notebook.
        node = subprocess.Popen(
            [binary(), *command, "--json", "--program=-", *arguments(flags)],
            # All users of the machine could read a ticket among the arguments.
            env={**os.environ, "RUMORMILL_TICKET": ticket} if ticket else None,
            stdin=theirs.fileno(),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
            start_new_session=True,
        )
    assert node.stdout and node.stderr
    with ours, node, ThreadPoolExecutor(2) as readers:
        output = readers.submit(read_result, node.stdout, on_ticket or print_ticket)
        message = readers.submit(show_progress, node.stderr)
        try:
            with passing_interrupts(node), ours.makefile("rb") as questions, ours.makefile("wb", 0) as answers:
                server.serve(questions, answers)
                node.wait()
        except Exception:
            # The node notices this, and keeps the model so far under a name.
            with suppress(OSError, subprocess.TimeoutExpired):
                ours.shutdown(socket.SHUT_RDWR)
                node.wait(timeout=30)
            raise
        finally:
            node.kill()
    if node.returncode == -signal.SIGINT:
        raise KeyboardInterrupt
    result = output.result()
    if result is None or node.returncode not in (0, STOPPED):
        raise Error(message.result() or f"rumormill has ended with code {node.returncode}; its last lines are above")
    return result


def binary() -> str:
    """The program: that of RUMORMILL_BINARY, of this package, or on the PATH."""
    if named := os.environ.get("RUMORMILL_BINARY"):
        return named
    with suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("rumormill") or []:
            if file.name == "rumormill" and os.path.isfile(path := str(file.locate())):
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
def passing_interrupts(node: subprocess.Popen[str]) -> Iterator[None]:
    """The first interrupt lets the node stop with its model. The second one raises KeyboardInterrupt."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def stop(*_: object) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        node.send_signal(signal.SIGINT)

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
            on_ticket(line.split()[-1])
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
