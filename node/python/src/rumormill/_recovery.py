"""A script's part in the run's rollbacks: it tells its losses, and goes on with a lower learning rate."""

import math
import os
import sys
from collections import deque
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

import torch

from ._held_out import HeldOut
from ._observe import LossVariable
from ._privacy import is_private

# The node judges the median loss of this number of steps.
WINDOW = 16
# This number of losses after a rollback shows whether the earlier model is any better.
RESTORED = 2
# In reinforcement learning, a loss rises when the agent gets better.
ENVIRONMENTS = ("gym", "gymnasium")

Loss = torch.Tensor | float


class Losses:
    """The losses of the last steps. Those of a GPU stay there until a cut."""

    def __init__(self, evaluations: HeldOut) -> None:
        self.evaluations = evaluations
        self.is_watched = os.environ.get("RUMORMILL_WATCH") != "0" and not is_private()
        # Whether a variable `loss` should fall.
        self.is_meaningful = not any(name in sys.modules for name in ENVIRONMENTS)
        self.is_logged, self.variable = False, LossVariable()
        self.window, self.held_out = deque[Loss](maxlen=WINDOW), deque[Loss](maxlen=WINDOW)
        # The first losses after a rollback, while they are collected.
        self.restored: list[Loss] | None = None
        self.agreed: list[Loss] = []
        self.has_any = False

    def roll_back(self) -> None:
        self.window.clear()
        self.restored = []

    def add(self, loss: Any) -> None:
        self.has_any = True
        self.window.append(detached(loss))
        if self.restored is not None and len(self.restored) < RESTORED:
            self.restored.append(self.window[-1])

    def log(self, loss: Any, held_out: Any) -> None:
        if loss is not None:
            self.is_logged = True
            self.add(loss)
        if held_out is not None:
            self.held_out.append(detached(held_out))

    def note_step(self, of_closure: Any) -> None:
        """It must be called from within a step."""
        if not self.is_logged and (loss := self.find(of_closure)) is not None:
            self.add(loss)

    def note_agreed(self, of_closure: Any) -> None:
        """Notes the loss of a step that has begun at the agreed model."""
        if (loss := self.find(of_closure)) is not None:
            self.agreed.append(detached(loss))

    def find(self, of_closure: Any) -> Any:
        is_number = isinstance(of_closure, float) or (torch.is_tensor(of_closure) and of_closure.numel() == 1)
        return of_closure if is_number else self.variable.read()

    def take(self) -> Callable[[], dict[str, Any]]:
        """Returns a function that makes the keys of a report. That one waits for the device."""
        window, named = list(self.window), list(self.held_out)
        is_judged = self.is_watched and (self.is_meaningful or self.is_logged)
        restored = self.restored if self.restored and len(self.restored) == RESTORED else []
        self.restored, agreed, self.agreed = None if restored else self.restored, self.agreed, []
        self.window.clear()
        self.held_out.clear()

        def keys() -> dict[str, Any]:
            losses = numbers(window)
            finite = [loss for loss in losses if loss is not None]
            mean = sum(loss / len(finite) for loss in finite) if finite else None
            judged = {"losses": losses, "restored": numbers(restored), "agreed": numbers(agreed)} if is_judged else {}
            held_out, evaluations = numbers(named), self.evaluations
            if mean is not None and (self.is_meaningful or self.is_logged):
                evaluations.training = mean
            for loss in held_out:
                evaluations.note(math.nan if loss is None else loss)
            shown = {"loss": None if is_private() else mean, "evaluation": evaluations.last}
            return judged | shown | {"held_out": held_out if self.is_watched else []}

        return keys


def detached(loss: Any) -> Loss:
    """Only a plain tensor on the CPU can be read without waiting. A CUDA graph overwrites its outputs."""
    if type(loss) is torch.Tensor and loss.is_cpu:
        return float(loss.item())
    return loss.detach().clone() if torch.is_tensor(loss) else float(loss)


def numbers(losses: list[Any]) -> list[float | None]:
    """One transfer brings them all. Those that are not finite become None."""
    if losses and all(torch.is_tensor(loss) and loss.device == losses[0].device for loss in losses):
        losses = torch.cat([loss.reshape(1).float() for loss in losses]).cpu().tolist()
    return [value if math.isfinite(value) else None for value in map(float, losses)]


class Brake:
    """Multiplies the learning rates by `rate`, but only within a step. So schedules go on as they were."""

    def __init__(self) -> None:
        self.rate = 1.0
        self.rates: list[tuple[dict[str, Any], Any]] = []
        # After a reset, the optimizers that have dropped their state.
        self.fresh: WeakSet[Any] | None = None

    def reset(self) -> None:
        """The optimizers' moments are those of weights that have diverged."""
        self.fresh = WeakSet()

    def before_step(self, optimizer: Any, is_outermost: bool) -> None:
        if self.fresh is not None and optimizer not in self.fresh:
            self.fresh.add(optimizer)
            drop_state(optimizer)
        if is_outermost and self.rate < 1:
            self.after_step()
            # Those of fastai make their `param_groups` anew each time.
            groups = getattr(optimizer, "hypers", optimizer.param_groups)
            self.rates = [(group, group["lr"]) for group in groups if group.get("lr") is not None]
            for group, rate in self.rates:
                group["lr"] = rate * self.rate

    def after_step(self) -> None:
        while self.rates:
            group, rate = self.rates.pop()
            group["lr"] = rate


def drop_state(optimizer: Any) -> None:
    if isinstance(optimizer, torch.optim.Adagrad):
        # It makes its state only once.
        for state in optimizer.state.values():
            state["sum"].zero_()
    else:
        optimizer.state.clear()
