"""The connection of a script to its node: lines through a socket, and weights through a file, by protocol 3."""

import json
import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import torch

from ._command import Error
from ._group import Group
from ._system import map_weights, watch
from ._watch import warn
from ._weights import Weights


class Link:
    """If the node ends, `explain` says why."""

    def __init__(self, connection: socket.socket, explain: Callable[[], str | None]) -> None:
        connection.settimeout(None)
        self.connection, self.explain = connection, explain
        self.lines = bytearray()
        self.has_news = watch(connection)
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
        return bool(self.lines or self.has_news())

    def order(self) -> dict[str, Any]:
        """Waits for the node's next line."""
        while (end := self.lines.find(b"\n")) < 0:
            more = b""
            with suppress(ConnectionError):
                more = self.connection.recv(1 << 16)
            if not more:
                raise Error(self.explain() or "the node of this script has ended; its last lines are above")
            self.lines += more
        order: dict[str, Any] = json.loads(self.lines[:end])
        del self.lines[: end + 1]
        return order

    def close(self) -> None:
        self.settle()
        # The workers of a data loader may have the socket, too.
        with suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)
        self.connection.close()


class Channel:
    """The node, as all ranks of a group see it. They hear an order after the same step, and each has a file."""

    def __init__(self, connection: socket.socket | None, explain: Callable[[], str | None], group: Group) -> None:
        self.link, self.group = Link(connection, explain) if connection else None, group
        self.numbers = torch.empty(0, device="cpu")
        # The orders that have come while the first rank waited for the agreed model.
        self.heard: list[dict[str, Any]] = []

    def open(self, weights: Weights) -> Weights:
        """Describes the model, and writes its first weights. Returns them in the order that the run has."""
        is_needed = self.link is not None or weights.is_sharded
        description = weights.describe() if is_needed else {}
        self.say("model", protocol=3, may_end_alone=True, may_orthogonalize=True, **description)
        order = self.hear(waits=True)
        assert order
        if order["do"] == "describe":
            return self.open(weights.of_protocol_20())
        if self.link:
            self.numbers = torch.frombuffer(map_weights(order["file"], order.get("memory")), dtype=torch.float32)
        else:
            self.numbers = torch.empty(2 * sum(weights.sizes), dtype=torch.float32, device="cpu")
        if is_needed:
            weights.write(self.model())
            warn(order["fixed"] and weights.write_fixed(order["fixed"] if self.link else os.devnull))
        self.say("opened")
        return weights

    def model(self, offset: int = 0) -> torch.Tensor:
        """The numbers of one model. The file has room for two."""
        return self.numbers[offset : offset + len(self.numbers) // 2]

    def say(self, what: str, **keys: Any) -> None:
        if self.link:
            self.link.say(what, **keys)

    def say_later(self, what: str, keys: Callable[[], dict[str, Any]]) -> None:
        if self.link:
            self.link.say_later(what, keys)

    def hear(self, waits: bool) -> dict[str, Any] | None:
        """The next order, if one is here or the member `waits`."""
        if self.link and not self.heard and (waits or self.link.has_order()):
            self.heard.append(self.link.order())
        return self.group.share(self.heard.pop(0) if self.heard else None)

    def ask_for_model(self, is_shared: bool) -> dict[str, Any]:
        """Returns an order with the agreed model's offset. Other ranks get that model only if it `is_shared`."""
        order: dict[str, Any] = {}
        if self.link:
            self.link.say("agreed")
            while not any(heard["do"] in ("read", "finish") for heard in self.heard):
                self.heard.append(self.link.order())
            order = self.heard.pop() if self.heard[-1]["do"] == "read" else self.heard[-1]
        if is_shared:
            order = self.group.share(order)
            self.group.spread(self.model(order["offset"]))
        return order

    def set_timeout(self, seconds: float | None) -> None:
        if self.link:
            self.link.connection.settimeout(seconds)

    def close(self) -> None:
        if self.link:
            self.link.close()
        self.numbers = torch.empty(0, device="cpu")
