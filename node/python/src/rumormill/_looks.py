"""What a script evaluates or saves is the agreed model.

A script *looks* at its model when it calls `eval()` or `state_dict()`, or copies or pickles a module. The model then
has the agreed weights until the next step, which begins by putting the member's own back. That step's gradient is the
one at the agreed weights, which are close.

Hooks of a module would be saved with it. So the methods of `torch.nn.Module` are wrapped instead.
"""

import functools
import inspect
import threading
import time
from collections.abc import Callable
from typing import Any

import torch

from ._observe import is_compiling, is_plumbing
from ._watch import warn
from ._weights import Weights, assign, whole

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

    def __init__(self, weights: Weights, fetch: Callable[[], torch.Tensor | None], is_idle: Callable[[], bool]) -> None:
        self.weights, self.fetch, self.is_idle = weights, fetch, is_idle
        # The member's own weights, and the agreed ones that stand in for them.
        self.own: list[torch.Tensor] | None = None
        self.shown: torch.Tensor | None = None
        # Whether the script has loaded weights since its last step.
        self.has_loaded = False
        # The number of these loads, with those that are a part of its method. The member resets it.
        self.loads = 0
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

    def notice(self, loads: bool) -> None:
        """The script is about to look at the model, or to load weights into it."""
        is_often, gap, place = self.lines.note()
        self.has_loaded |= loads and not is_often
        self.loads += loads
        if not self.is_idle():
            return
        if loads:
            # A script that loads weights in each step does that as a part of its method.
            return None if is_often else self.keep()
        if self.own is not None:
            return
        # Sharded weights need all ranks to decide alike, so their clocks must not count.
        if is_often and (gap < APART_STEPS or self.weights.is_sharded or not self.lines.has_time()):
            return self.tell_once(
                f"{place} looks at the model in nearly every step, so it sees this member's own weights"
            )
        began = time.monotonic()
        self.show(self.fetch)
        self.lines.spend(began)

    def keep(self) -> None:
        """Remembers the member's own weights."""
        if self.own is None:
            self.own = self.weights.copy()

    def show(self, fetch: Callable[[], torch.Tensor | None]) -> None:
        """Puts the agreed weights into the model."""
        if (numbers := fetch()) is not None:
            self.keep()
            self.shown = numbers
            self.weights.read(numbers)

    def forget(self) -> None:
        """The model's present weights are the member's own."""
        self.own, self.shown, self.has_loaded = None, None, False

    def hide(self) -> bool:
        """Puts the member's own weights back. Returns whether that undoes a load.

        What the script has changed in other ways meanwhile stays.
        """
        undoes = False
        if self.own is not None:
            values = self.weights.shared()
            shown = [None] * len(values) if self.shown is None else [part for _, part in self.weights.parts(self.shown)]
            for place, own in enumerate(self.own, len(values) - len(self.own)):
                now, agreed = whole(values[place]).cpu(), shown[place]
                agreed = own if agreed is None else agreed.to(own.dtype)
                is_parameter = place < len(self.weights.trained)
                if not torch.equal(now, agreed):
                    if self.has_loaded:
                        undoes |= is_parameter and not torch.equal(now, own)
                    elif is_parameter or now.dtype == torch.int64:
                        own = own + (now - agreed)
                assign(values[place], own)
            torch.clear_autocast_cache()
        self.forget()
        return undoes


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
    for name in "train", "state_dict", "__getstate__", "load_state_dict":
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
            looks.notice(loads=method.__name__ == "load_state_dict")
            return method(module, *args, **keys)
        finally:
            looks.is_busy = False

    return noticed
