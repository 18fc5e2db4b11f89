"""The connection of a script to its node: lines through a socket, and weights through a file, by protocol 3."""

import json
import mmap
import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import torch

from ._command import Error


class Link:
    """If the node ends, `explain` says why."""

    def __init__(self, connection: socket.socket, explain: Callable[[], str | None]) -> None:
        connection.settimeout(None)
        self.connection, self.explain = connection, explain
        self.lines = connection.makefile("rb", buffering=0)
        self.news = select.poll()
        self.news.register(connection, select.POLLIN)
        self.numbers = torch.empty(0, device="cpu")
        self.speaker: threading.Thread | None = None

    def say(self, what: str, **keys: Any) -> None:
        self.settle()
        self.send(what, keys)

    def say_later(self, what: str, keys: Callable[[], dict[str, Any]]) -> None:
        """Says a line from another thread, as soon as its keys are known."""
        self.settle()
        self.speaker = threading.Thread(target=lambda: self.send(what, keys()))
        self.speaker.start()

    def settle(self) -> None:
        if self.speaker:
            self.speaker.join()
            self.speaker = None

    def send(self, what: str, keys: dict[str, Any]) -> None:
        # The node may have ended after its last order, which is still to be read.
        with suppress(ConnectionError):
            self.connection.sendall(json.dumps({"say": what, **keys}).encode() + b"\n")

    def has_order(self) -> bool:
        return bool(self.news.poll(0))

    def order(self) -> dict[str, Any]:
        """Waits for the node's next line."""
        line = b""
        with suppress(ConnectionError):
            line = self.lines.readline()
        if not line.endswith(b"\n"):
            raise Error(self.explain() or "the node of this script has ended; its last lines are above")
        return dict(json.loads(line))

    def open(self, path: str) -> None:
        with open(path, "r+b") as file:
            self.numbers = torch.frombuffer(mmap.mmap(file.fileno(), 0), dtype=torch.float32)

    def model(self, offset: int = 0) -> torch.Tensor:
        """The numbers of one model. The file has room for two."""
        return self.numbers[offset : offset + len(self.numbers) // 2]

    def close(self) -> None:
        self.settle()
        # The workers of a data loader may have the socket, too.
        with suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)
        self.lines.close()
        self.connection.close()
        self.numbers = torch.empty(0, device="cpu")
