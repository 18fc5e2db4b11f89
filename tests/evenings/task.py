"""What members learn: the classes that a hidden network gives to random rows. Half of the steps cost 2 to 3 points."""

import functools
import math

import torch
import torch.nn.functional as F
from torch import nn

FEATURES, CLASSES = 16, 10
# All steps of a script have about this number of rows together, so a long evening is as hard as a short one.
ROWS = 8_000
# With unlike data, each feature of a member has its own mean. These have this standard deviation.
SHIFT = 0.5


@functools.cache
def teacher() -> list[torch.Tensor]:
    generator = torch.Generator().manual_seed(1)
    return [torch.randn(shape, generator=generator) for shape in [(FEATURES, 48), (48, CLASSES)]]


def draw(count: int, generator: torch.Generator, shift: int | None) -> tuple[torch.Tensor, torch.Tensor]:
    """`shift` is the seed of the features' means."""
    rows, (first, second) = torch.randn(count, FEATURES, generator=generator), teacher()
    if shift is not None:
        rows += SHIFT * torch.randn(FEATURES, generator=torch.Generator().manual_seed(shift))
    return rows, ((rows @ first / 4).tanh() @ second).argmax(1)


def new_model() -> nn.Module:
    """It has 11,914 parameters, so it travels in up to eight fragments."""
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(FEATURES, 96), nn.ReLU(), nn.Linear(96, 96), nn.ReLU(), nn.Linear(96, CLASSES))


class Training:
    """A model with its optimizer and its rows."""

    def __init__(self, model: nn.Module, steps: int, seed: int, shift: int | None) -> None:
        self.model, self.steps, self.shift = model, steps, shift
        self.optimizer, self.generator = torch.optim.Adam(model.parameters()), torch.Generator().manual_seed(seed)

    def backward(self, step: int) -> None:
        """Prepares the optimizer's step of this number."""
        steps = self.steps
        self.optimizer.param_groups[0]["lr"] = 0.05 / math.sqrt(steps) * (1 + math.cos(math.pi * step / steps))
        rows, labels = draw(ROWS // steps, self.generator, self.shift)
        loss = F.cross_entropy(self.model(rows), labels)
        self.optimizer.zero_grad()
        loss.backward()


@functools.lru_cache(maxsize=16)
def held_out(count: int, shift: int | None) -> tuple[torch.Tensor, torch.Tensor]:
    return draw(count, torch.Generator().manual_seed(2), shift)


def accuracy(model: nn.Module, shift: int | None = None, count: int = 50_000) -> float:
    """In percent, on this number of held-out rows."""
    rows, labels = held_out(count, shift)
    with torch.no_grad():
        return 100 * float((model(rows).argmax(1) == labels).float().mean())
