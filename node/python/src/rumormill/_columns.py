"""A summary of the first layer's gradient, by which nodes notice that members order their input features differently.

For each input column, it has a few random projections of the gradient, averaged over the first steps.
"""

import random
from typing import Any

import torch
from torch import Tensor, nn

from ._privacy import is_private
from ._weights import Weights

# As in `columns.rs`. Images have more columns, which unlike members use too differently.
PROJECTIONS, COLUMNS_MAX = 4, 256
STEPS = 32


class Columns:
    """It stays empty unless the model begins with a trained linear layer."""

    def __init__(self, weights: Weights) -> None:
        self.weights, self.name = weights, None if is_private() else first_matrix(weights)
        self.signs: Tensor | None = None
        self.seen: list[Tensor] = []

    def before_step(self) -> None:
        if self.name is None or len(self.seen) == STEPS:
            return
        gradient = self.weights.trained[self.name].grad
        if gradient is None or gradient.is_sparse:
            return
        if self.signs is None:
            generator = random.Random(0)
            signs = [[generator.choice((-1.0, 1.0)) for _ in range(len(gradient))] for _ in range(PROJECTIONS)]
            self.signs = torch.tensor(signs, dtype=torch.float32, device="cpu")
        self.signs = self.signs.to(gradient.device)
        projected = (self.signs @ gradient.detach().float()).float()
        self.seen.append(projected / (projected.norm() + 1e-30))

    def take(self) -> dict[str, Any]:
        """The key of a report, once: each column's means and their standard errors."""
        if len(self.seen) < STEPS:
            return {}
        seen = torch.stack([own.cpu() for own in self.seen]).nan_to_num(0, 0, 0)
        self.name, self.seen = None, []
        pairs = torch.stack([seen.mean(0).T, seen.std(0).T / STEPS**0.5], 1)
        return {"columns": pairs.tolist()}


def first_matrix(weights: Weights) -> str | None:
    layers = (layer for module in weights.modules.values() for layer in module.modules())
    first = next((own for own in layers if any(value.dim() > 1 for value in own.parameters(recurse=False))), None)
    if not isinstance(first, nn.Linear) or weights.is_sharded or not 2 <= first.in_features <= COLUMNS_MAX:
        return None
    names = (name for name, value in weights.trained.items() if value is first._parameters.get("weight"))
    return next((name for name in names if weights.trained[name].is_floating_point()), None)
