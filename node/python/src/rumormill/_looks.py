"""What a script evaluates or saves is the agreed model.

A script *looks* at its model when it calls `eval()` or `state_dict()`, or copies or pickles a module. The model then
has the agreed weights until the next step, which begins by putting the member's own back. That step's gradient is the
one at the agreed weights, which are close. A script that has written into its weights since its last step sees these.

Hooks of a module would be saved with it. So the methods of `torch.nn.Module` are wrapped instead.
"""

import functools
import inspect
import threading
import time
from collections.abc import Callable
from typing import Any

import torch

from ._group import Group
from ._observe import is_compiling, is_plumbing
from ._tensors import assign, whole
from ._watch import warn
from ._weights import Weights
from ._writes import Writes

# A line looks *often* if it has twice done so within this number of steps. Averages and target networks do.
OFTEN_STEPS = 10
# Such a line sees the agreed model only if that takes less than this part of the time.
OFTEN_SHARE = 0.01
# And only if its looks are this number of steps apart. Otherwise most gradients would be those of an old model.
APART_STEPS = 4

# Those of all members of this process.
watching: list["Looks"] = []


class Looks:
    """`fetch` returns the agreed model's numbers, or None if the member's own weights are to stay.

    `is_idle` says whether the model may be changed now.
    """

    def __init__(
        self,
        weights: Weights,
        fetch: Callable[[], torch.Tensor | None],
        is_idle: Callable[[], bool],
        writes: Writes,
        group: Group,
    ) -> None:
        self.weights, self.fetch, self.is_idle, self.writes, self.group = weights, fetch, is_idle, writes, group
        # The member's own weights, and the agreed ones that stand in for them.
        self.own: list[torch.Tensor] | None = None
        self.shown: torch.Tensor | None = None
        self.lines, self.told = Lines(), set[str]()
        self.thread, self.is_busy = threading.get_ident(), False
        wrap_modules()
        watching.append(self)

    def stop(self) -> None:
        watching[:] = [looks for looks in watching if looks is not self]

    def tell_once(self, note: str) -> None:
        if note not in self.told:
            self.told.add(note)
            warn(note)

    def notice(self) -> None:
        """The script is about to look at the model."""
        is_often, gap, place = self.lines.note()
        if self.own is not None or not self.is_idle():
            return
        # Sharded weights need all ranks to decide alike, so their clocks must not count.
        if is_often and (gap < APART_STEPS or self.weights.is_sharded or not self.lines.has_time()):
            return self.tell_once(
                f"{place} looks at the model in nearly every step, so it sees this member's own weights"
            )
        began = time.monotonic()
        is_unchanged = not self.writes.has_any()
        if self.group.all(is_unchanged) if self.weights.is_sharded else is_unchanged:
            self.show(self.fetch)
        self.lines.spend(began)

    def show(self, fetch: Callable[[], torch.Tensor | None]) -> None:
        """Puts the agreed weights into the model."""
        if (numbers := fetch()) is not None:
            self.own, self.shown = self.weights.copy(), numbers
            with self.writes.pruning.kept():
                self.weights.read(numbers)
            self.writes.note_own()

    def forget(self) -> None:
        """The model's present weights are the member's own."""
        self.own, self.shown = None, None

    def hide(self) -> None:
        """Puts the member's own weights back, except where the script has written others meanwhile."""
        if self.own is None or self.shown is None:
            return
        pairs = list(self.weights.parts(self.shown))[-len(self.own) :]
        parameters, is_load = len(self.own) - len(self.weights.buffers), self.writes.is_replacement()
        for place, (own, (value, shown)) in enumerate(zip(self.own, pairs, strict=True)):
            now = whole(value).cpu()
            own, shown = own.to(now.dtype), shown.to(now.dtype)
            if place < parameters or is_load:
                if not torch.equal(now, shown):
                    own = torch.where(now == shown, own, now) if is_load else with_write(own, shown, now)
            elif now.dtype == torch.int64:
                # The next step's forward pass has counted its minibatch.
                own = own + (now - shown)
            assign(value, own)
        torch.clear_autocast_cache()
        self.forget()
        self.writes.note_own()


def with_write(own: torch.Tensor, before: torch.Tensor, after: torch.Tensor) -> torch.Tensor:
    """Applies a small write, such as a decay, to the member's own weights. What it has set to zero becomes zero."""
    moved = own + (after - before)
    # Masks take several times as long as sums.
    if after.abs().amin() > 0 and moved.sum().isfinite():
        return moved
    return torch.where(after == before, own, torch.where(after == 0, after, moved))


class Lines:
    """How often each line of the script looks."""

    def __init__(self) -> None:
        self.step, self.affordable_at = 0, 0.0
        # The step of each line's last look, and how many looks in a row have followed soon after each other.
        self.last: dict[str, tuple[int, int]] = {}

    def note(self) -> tuple[bool, int, str]:
        """Whether the line that has led to this call looks often, the steps since its last look, and its place."""
        frame = inspect.currentframe()
        while frame and frame.f_back and is_plumbing(frame):
            frame = frame.f_back
        place = f"{frame.f_code.co_filename}:{frame.f_lineno}" if frame else ""
        step, streak = self.last.get(place, (-OFTEN_STEPS, 0))
        if step < self.step:
            streak = streak + 1 if self.step - step < OFTEN_STEPS else 0
        self.last[place] = self.step, streak
        return streak > 1, self.step - step, place

    def has_time(self) -> bool:
        return time.monotonic() >= self.affordable_at

    def spend(self, began: float) -> None:
        """Putting the own weights back takes as long again."""
        self.affordable_at = began + 2 * (time.monotonic() - began) / OFTEN_SHARE


@functools.cache
def wrap_modules() -> None:
    for name in "train", "state_dict", "__getstate__":
        if method := vars(torch.nn.Module).get(name):
            setattr(torch.nn.Module, name, noticing(method))


def noticing(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def noticed(module: torch.nn.Module, *args: Any, **keys: Any) -> Any:
        if is_compiling() or (method.__name__ == "train" and (args[0] if args else keys.get("mode", True))):
            return method(module, *args, **keys)
        looks = next((each for each in watching if id(module) in each.weights.layers), None)
        if not looks or looks.is_busy or looks.weights.is_inspected or looks.thread != threading.get_ident():
            return method(module, *args, **keys)
        looks.is_busy = True
        try:
            looks.notice()
            return method(module, *args, **keys)
        finally:
            looks.is_busy = False

    return noticed
