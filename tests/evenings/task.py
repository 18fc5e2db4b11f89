"""What members learn: the classes that a hidden network gives to random rows. Half of the steps cost 2 to 3 points."""

import functools
import math
from collections.abc import Callable

import torch
import torch.nn.functional as F
from torch import nn

FEATURES, CLASSES = 16, 10
# All steps of a script have about this number of rows together, so a long evening is as hard as a short one.
ROWS = 8_000


@functools.cache
def teacher() -> list[torch.Tensor]:
    generator = torch.Generator().manual_seed(1)
    return [torch.randn(shape, generator=generator) for shape in [(FEATURES, 48), (48, CLASSES)]]


def draw(count: int, generator: torch.Generator | None = None) -> tuple[torch.Tensor, torch.Tensor]:
    rows, (first, second) = torch.randn(count, FEATURES, generator=generator), teacher()
    return rows, ((rows @ first / 4).tanh() @ second).argmax(1)


def new_model() -> nn.Module:
    """It has 11,914 parameters, so it travels in up to eight fragments."""
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(FEATURES, 96), nn.ReLU(), nn.Linear(96, 96), nn.ReLU(), nn.Linear(96, CLASSES))


def train(
    model: nn.Module, steps: int, seed: int, update: Callable[[torch.optim.Optimizer], bool] | None = None
) -> None:
    """`update` takes the optimizer's step, and returns whether the loop ends."""
    optimizer, generator = torch.optim.Adam(model.parameters()), torch.Generator().manual_seed(seed)
    for step in range(steps):
        optimizer.param_groups[0]["lr"] = 0.05 / math.sqrt(steps) * (1 + math.cos(math.pi * step / steps))
        rows, labels = draw(ROWS // steps, generator)
        loss = F.cross_entropy(model(rows), labels)
        optimizer.zero_grad()
        loss.backward()
        if update(optimizer) if update else optimizer.step():
            break


def accuracy(model: nn.Module) -> float:
    """In percent, on held-out rows."""
    rows, labels = draw(50_000, torch.Generator().manual_seed(2))
    with torch.no_grad():
        return 100 * float((model(rows).argmax(1) == labels).float().mean())
