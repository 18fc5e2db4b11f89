"""A search for the learning rate. Its steps ruin the model, so the run gets none of them."""

import math
from collections.abc import Callable
from typing import Any

import torch

from ._length import Length
from ._round import Round
from ._tensors import assign
from ._weights import Weights
from ._writes import Writes

# A range test multiplies its learning rate by at least this in each step. It is noticed after so many equal factors.
RANGE_FACTOR, RANGE_STEPS = 1.02, 3


class RangeTest:
    """Notices a learning rate that grows by the same factor in each step."""

    def __init__(self) -> None:
        self.rate, self.factor, self.steps = math.nan, math.nan, 0

    def note(self, optimizer: Any) -> int:
        """Takes the next step's learning rate. Returns the number of a test's steps with this one, or else zero."""
        rate = optimizer.param_groups[0].get("lr")
        rate = rate if isinstance(rate, float) and rate > 0 else math.nan
        factor = rate / self.rate
        is_same = factor > RANGE_FACTOR and math.isclose(factor, self.factor, rel_tol=1e-4)
        self.rate, self.factor, self.steps = rate, factor, self.steps + 1 if is_same else 2
        return self.steps if self.steps > RANGE_STEPS else 0


class RateSearch:
    """Keeps the weights from before a search, and corrects the counts of steps after it."""

    def __init__(self, weights: Weights, writes: Writes, length: Length, at_start: Callable[[], None]) -> None:
        """`at_start` is called before the weights are copied."""
        self._weights, self._writes, self._length, self._at_start = weights, writes, length, at_start
        self._test = RangeTest()
        self._steps = 0
        self._before: list[torch.Tensor] = []

    @property
    def is_under_way(self) -> bool:
        return self._steps > 0

    def follow(self, optimizer: torch.optim.Optimizer, now: Round, may_begin: bool) -> bool:
        """Returns whether the optimizer's next step belongs to a search."""
        steps = self._steps
        self._steps = self._test.note(optimizer) if may_begin else 0
        if self._steps and not steps:
            self._at_start()
            self._before = self._weights.copy()
        elif steps and not self._steps:
            self._end(steps, now)
        return self.is_under_way

    def _end(self, steps: int, now: Round) -> None:
        before, self._before = self._before, []
        if self._writes.is_replacement():
            # The script has taken the search back. A friend's checkpoint may be from before the run's start.
            for value, earlier in zip(self._weights.shared()[-len(before) :], before, strict=True):
                assign(value, earlier)
            now.taken = max(now.taken - RANGE_STEPS, 0)
            self._length.begin_again()
        else:
            # The script keeps these steps, so they were a warm-up.
            now.taken += steps - RANGE_STEPS
            self._length.done += steps - RANGE_STEPS
