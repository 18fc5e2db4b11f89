"""The connection of a script to its node: lines through a socket, and weights through a file, by protocol 3."""

import json
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import torch

from ._command import Error
from ._group import Group
from ._system import map_weights, watch
from ._watch import warn
from ._weights import Weights


class Alone(Exception):
    """The node has no run for this training, and has said why."""


class Link:
    """If the node ends, `explain` says why."""

    def __init__(self, connection: socket.socket, explain: Callable[[], str | None] = lambda: None) -> None:
        connection.settimeout(None)
        self.connection, self.explain = connection, explain
        self.lines = bytearray()
        self.has_news = watch(connection)
        self.speaker: threading.Thread | None = None
        # What has gone wrong in that thread.
        self.failure: BaseException | None = None
        self.waited_s = 0.0

    def say(self, what: str, **keys: Any) -> None:
        self.settle()
        self.send(what, keys)

    def say_later(self, what: str, keys: Callable[[], dict[str, Any]]) -> None:
        """Says a line from another thread, as soon as its keys are known."""
        self.settle()
        self.speaker = threading.Thread(target=self.speak, args=(what, keys))
        self.speaker.start()

    def speak(self, what: str, keys: Callable[[], dict[str, Any]]) -> None:
        try:
            self.send(what, keys())
        except BaseException as error:
            # The node waits for this line, and the script for the node. So both must find the connection closed.
            self.failure = error
            with suppress(OSError):
                self.connection.shutdown(socket.SHUT_RDWR)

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
            more, began = b"", time.perf_counter()
            with suppress(ConnectionError):
                more = self.connection.recv(1 << 16)
            self.waited_s += time.perf_counter() - began
            if self.failure:
                raise Error(f"rumormill cannot read your script's weights or loss: {self.failure}") from self.failure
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

    def __init__(self, link: Link | None, group: Group) -> None:
        self.link, self.group = link, group
        self.numbers = torch.empty(0, device="cpu")
        # The orders that have come while the first rank waited for the agreed model.
        self.heard: list[dict[str, Any]] = []
        self.is_exiting = False

    def open(self, weights: Weights, skipped: int, resumed_at: int) -> None:
        """Describes the model, and writes its first weights. `skipped` counts the trainings without a run."""
        is_needed = self.link is not None or weights.is_sharded
        description = weights.describe() if is_needed else {}
        abilities = {"may_end_alone": True, "may_start_alone": True, "may_orthogonalize": True}
        self.say("model", protocol=3, skipped=skipped, resumed_at=resumed_at, **abilities, **description)
        # Orders of the last run may still be on their way.
        while (order := self.hear(waits=True) or {})["do"] not in ("describe", "open"):
            pass
        if order["do"] == "describe":
            weights.classify(is_of_protocol_20=True)
            return self.open(weights, skipped, resumed_at)
        if self.link:
            self.numbers = torch.frombuffer(map_weights(order["file"], order.get("memory")), dtype=torch.float32)
        else:
            self.numbers = torch.empty(2 * sum(weights.sizes), dtype=torch.float32, device="cpu")
        if is_needed:
            weights.write(self.model())
            warn(order["fixed"] and weights.export_fixed(weights.fixed, order["fixed"] if self.link else os.devnull))
        self.say("opened")

    def model(self, offset: int = 0) -> torch.Tensor:
        """The numbers of one model. The file has room for two."""
        return self.numbers[offset : offset + len(self.numbers) // 2]

    def say(self, what: str, **keys: Any) -> None:
        if self.link:
            self.link.say(what, **keys)

    def say_later(self, what: str, keys: Callable[[], dict[str, Any]]) -> None:
        if self.link:
            self.link.say_later(what, keys)

    def hear(self, waits: bool, need: str | None = None) -> dict[str, Any] | None:
        """The next order, if one is here or the member `waits`. The node limits a wait whose `need` it is told."""
        if self.link and not self.heard and (waits or self.link.has_order()):
            is_told = need is not None and not self.is_exiting and not self.link.has_order()
            if is_told:
                self.link.say("waits", **{"for": need})
            try:
                self.heard.append(self.link.order())
            finally:
                if is_told:
                    self.link.say("waits", **{"for": None})
        return self.group.share(self.heard.pop(0) if self.heard else None)

    def begin_exit(self) -> None:
        """From now on, the script only waits until the run has its last steps."""
        self.is_exiting = True
        self.say("waits", **{"for": "exit"})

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

    def close(self) -> None:
        """The link stays open for the next training."""
        self.numbers = torch.empty(0, device="cpu")
