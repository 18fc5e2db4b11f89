"""Counts a member's steps between two cuts, and knows when it must cut or wait."""

import time
from typing import Any


class Round:
    """A member's steps since its last cut."""

    def __init__(self) -> None:
        # The order to train, from its merge to its cut.
        self.order: dict[str, Any] | None = None
        # With an order, the member cuts after `due` steps. Without one, it waits after `ahead` steps.
        self.number, self.taken, self.due, self.ahead = 0, 0, 0, 0
        # The steps from the last cut to the end of the run, and whether the node has told them yet.
        self.left, self.is_limited = 0, False
        # Those of `taken` that an earlier start of the script has taken.
        self.untimed = 0
        # Whether the node can release the script, and whether the agreed model lacks the steps since the last order.
        self.releases, self.is_stale = False, False
        # Whether a script that ends its loop waits for the next order.
        self.waits = True
        # When the steps began, if there had been no waits, and the CPU time in which weights were copied.
        self.began, self.copying = time.monotonic(), 0.0

    def open(self, order: dict[str, Any]) -> None:
        # Weights that replace the member's own undo its steps so far.
        due = order["steps"] + (0 if order["add"] else self.taken)
        self.order, self.number, self.due, self.left = order, self.number + 1, min(due, order["left"]), order["left"]
        self.releases, self.is_stale, self.waits, self.is_limited = order["releases"], False, True, True

    def go_ahead(self, order: dict[str, Any]) -> None:
        """The next round is late."""
        self.ahead, self.is_stale, self.waits = (
            order["steps"],
            order.get("stands_still", True),
            order.get("waits", True),
        )
        if "limit" in order:
            self.left = min(self.left, order["limit"]) if self.is_limited else order["limit"]
            self.ahead, self.is_limited = self.left, True

    def seconds(self, steps: int, now: float) -> float:
        """How long this number of its steps has taken, at the pace of those that it has timed."""
        seconds = max(now - self.began, 0)
        if steps == self.taken and not self.untimed:
            return seconds
        # The first step has begun before the run.
        return seconds * max(steps - 1, 1) / max(self.taken - self.untimed - 1, 1)

    def close(self) -> None:
        assert self.order
        self.left -= self.taken
        self.ahead = min(self.order["ahead"], self.left)
        self.order, self.taken, self.untimed, self.began, self.copying = None, 0, 0, time.monotonic(), 0.0
