"""Which calls of `step` are steps of the run."""

import inspect
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import torch

from ._command import Error
from ._watch import warn
from ._weights import Weights, optimized


class Known(NamedTuple):
    """An optimizer that has been called."""

    groups: int
    # Its parameters that are the model's.
    ids: frozenset[int]


class StepCounter:
    """Counts the calls of the first optimizer.

    A new one for the same parameters takes its place at once. Any other one does so if it is called twice in between.
    Of calls within each other, as with `ZeroRedundancyOptimizer`, only the outermost one counts.
    """

    def __init__(self, weights: Weights) -> None:
        self.weights, self.depth = weights, 0
        self.known = WeakKeyDictionary[Any, Known]()
        self.leader: Known | None = None
        self.others: list[Known] = []
        # Whether the last call was the first one of its optimizer.
        self.is_new = False

    def enter(self, optimizer: Any) -> bool:
        """Notes that a call begins. Returns whether the optimizer trains this model."""
        known = self.known.get(optimizer)
        is_new = known is None
        if known is None or known.groups != len(optimizer.param_groups):
            known = self.known[optimizer] = Known(len(optimizer.param_groups), self.weights.hold(optimized(optimizer)))
            if known.ids:
                check(optimizer)
        if not known.ids:
            return False
        check_stream()
        # An exception may have ended the calls that seem to be open.
        self.depth = max(open_calls(), 1) if self.depth else 1
        if self.depth == 1:
            self.is_new = is_new
        return True

    def leave(self, optimizer: Any) -> int | None:
        """Notes that a call ends, and returns the steps that it adds. None if no outermost call for this model does."""
        known = self.known.get(optimizer)
        if known is None or not known.ids or not self.depth:
            return None
        self.depth -= 1
        if self.depth:
            return None
        was_called = bool(self.others) and any(other is known for other in self.others)
        if self.leader is None or self.leader is known or was_called or not self.leader.ids.isdisjoint(known.ids):
            self.leader, self.others = known, []
            return 1 + was_called
        self.others.append(known)
        return 0


def open_calls() -> int:
    """The number of PyTorch's wrappers of `step` that have led to this call."""
    frame, count = inspect.currentframe(), 0
    while frame := frame and frame.f_back:
        count += frame.f_code.co_name == "wrapper" and frame.f_globals.get("__name__") == "torch.optim.optimizer"
    return count


def check(optimizer: Any) -> None:
    if "schedulefree" in type(optimizer).__name__.lower():
        raise Error(
            f"{type(optimizer).__name__} keeps a second copy of the weights, which the other members' steps would "
            "not reach; use AdamW with a schedule"
        )
    if isinstance(optimizer, torch.optim.LBFGS):
        warn("L-BFGS needs exact steps, but members average and compress theirs, so your script may do better alone")


def check_stream() -> None:
    if torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing():
        raise Error("the steps of a CUDA graph cannot be counted; call `optimizer.step()` outside the graph")
