"""Notices what a script writes into its weights between two steps.

PyTorch counts a tensor's writes, but not those through `data`. So a sample of the weights is also kept after each step.
It stays on the device, and is read only when the script looks at its model or may have begun anew.
"""

import math
import operator

import torch

from ._pruning import Pruning
from ._tensors import sampled
from ._weights import Weights

# A sample has values of up to this number of tensors.
TENSORS = 32
# A write is a reset if it moves the weights by this part of the way that they have come.
RESET = 0.9
# A write through `data` is usual up to this multiple of the one before the last step.
USUAL_JUMP = 2


class Writes:
    def __init__(self, weights: Weights) -> None:
        self.weights, self.pruning = weights, Pruning(weights)
        names = list(weights.trained)[weights.asleep :] or list(weights.trained)
        # The last tensors are the ones that scripts reset most.
        self.names = names[:: -(len(names) // TENSORS + 1)]
        self.versions: list[int] = []
        # The writes that PyTorch has counted before the last step. The same ones again are its method.
        self.habit: list[int] = []
        # How far writes before the last step have moved the first sampled tensor.
        self.jump = 0.0
        self.begin()

    def begin(self) -> None:
        """Notes the weights with which the training begins."""
        self.first = self.last = self.stepped = self.before_last = self.sample()
        self.versions = self.count()
        self.pruning.begin()

    def before_step(self) -> None:
        if self.is_counted():
            self.pruning.notice()
        self.habit = self.written()

    def note(self) -> None:
        """Notes the weights after a step."""
        self.before_last, self.last, self.versions = self.stepped, self.sample(), self.count()
        self.stepped = self.last

    def note_own(self) -> None:
        """Notes the weights after this package has changed them."""
        self.last = self.sample()

    def is_counted(self) -> bool:
        """Whether PyTorch has counted an unusual write. This does not wait for the device."""
        return (written := self.written()) != self.habit and any(written)

    def is_likely(self) -> bool:
        """Whether there is a sign of a reset that costs no wait. On a CPU, that is also a write through `data`."""
        if self.is_counted():
            return True
        view = self.view(self.names[0])
        if not (view.is_cpu and self.last[0].is_cpu):
            return False
        # For so few numbers, lists are faster than tensors.
        now = real(view).tolist()
        last = real(self.last[0])[: len(now)].tolist()
        jump = math.dist(now, last) if len(now) == len(last) else math.inf
        # Some scripts write a little in each step, such as a clamp or a decay.
        is_usual = jump <= USUAL_JUMP * self.jump < math.inf
        self.jump = jump
        return not is_usual

    def is_load(self) -> bool:
        """Whether it has counted one for most tensors, as after `load_state_dict`. Their values may be the same."""
        return self.is_counted() and 2 * self.written().count(0) < len(self.versions)

    def has_moved(self) -> bool:
        return distance(self.sample(), self.last) != 0

    def has_any(self) -> bool:
        """Whether the script has changed its weights."""
        return self.has_moved() or (self.is_counted() and not self.is_load())

    def is_replacement(self) -> bool:
        """Whether it has moved them much further than the last step did, or has loaded others."""
        step = 0 if self.is_load() else distance(self.stepped, self.before_last)
        return distance(self.sample(), self.last) > 2 * step

    def is_reset(self) -> bool:
        """Whether it has given up about all that they have learned."""
        jump = distance(self.sample(), self.last)
        return jump != 0 and not jump < RESET * distance(self.last, self.first)

    def written(self) -> list[int]:
        """How often PyTorch has seen a write into each tensor since the last step."""
        return list(map(operator.sub, self.count(), self.versions))

    def count(self) -> list[int]:
        return [value._version for value in self.weights.trained.values()]

    def sample(self) -> list[torch.Tensor]:
        """Some of the weights, as a tensor for each device and type."""
        views: dict[object, list[torch.Tensor]] = {}
        for view in map(self.view, self.names):
            views.setdefault((view.device, view.dtype), []).append(view)
        return [torch.cat(own) for own in views.values()]

    def view(self, name: str) -> torch.Tensor:
        return sampled(self.weights.trained[name])


def distance(first: list[torch.Tensor], second: list[torch.Tensor]) -> float:
    """Numbers that are not finite are far from all others."""
    a, b = (
        torch.cat([real(part.cpu()).double().nan_to_num(1e30, 1e30, -1e30) for part in own]) for own in (first, second)
    )
    return float(torch.dist(a, b)) if len(a) == len(b) else float("inf")


def real(value: torch.Tensor) -> torch.Tensor:
    return torch.view_as_real(value).flatten() if value.is_complex() else value
