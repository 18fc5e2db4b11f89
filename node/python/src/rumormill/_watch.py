"""Looks for a script's mistakes."""

import sys

from ._observe import Minibatch
from ._weights import Weights


class Watch:
    """It looks less and less often, so it costs a long run nothing."""

    def __init__(self, weights: Weights) -> None:
        self.weights, self.minibatch, self.steps, self.has_warned = weights, Minibatch(), 0, False
        # The hash of the last minibatch that was watched. All members watch those of the same steps.
        self.hash = 0

    def count_step(self) -> None:
        self.minibatch.close()
        self.hash, self.steps = self.minibatch.hash or self.hash, self.steps + 1
        if is_watched(self.steps):
            self.minibatch = Minibatch(list(self.weights.modules.values()))

    def check_unshared(self, rounds: int, is_last: bool) -> None:
        if (is_last or is_watched(rounds)) and not self.has_warned:
            self.has_warned = warn(self.weights.unshared_change())


def is_watched(number: int) -> bool:
    return number > 1 and number.bit_count() == 1


def warn(note: str | None) -> bool:
    if note:
        print(f"warning: {note}", file=sys.stderr)
    return bool(note)
