"""Keeps the zeros of a script that prunes its weights. The other members' steps would fill them again.

Zeros with which a model begins are no such zeros: they may belong to features that only others have.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import torch

from ._tensors import is_sharded, sampled
from ._weights import Weights

# This number of matrices is sampled.
MATRICES = 8
# One of them is pruned if this part of its sample has become zero, and not all of it.
PRUNED = 0.05


class Pruning:
    def __init__(self, weights: Weights) -> None:
        self.weights, self.is_known = weights, False
        names = [name for name, value in list(weights.trained.items())[weights.asleep :] if is_matrix(value)]
        self.names = names[:: len(names) // MATRICES + 1]
        self.begin()

    def begin(self) -> None:
        trained = self.weights.trained
        self.first = {name: sampled(trained[name]).clone() for name in self.names if name in trained}

    def notice(self, may_wait: bool = True) -> bool:
        """Whether the script prunes. On another device than the CPU, finding that out means waiting for it."""
        self.is_known = self.is_known or self.has_zeros(may_wait)
        return self.is_known

    def has_zeros(self, may_wait: bool = True) -> bool:
        """Whether a matrix is pruned now. Weights that diverge can be rounded to zero for a while."""
        for name, first in self.first.items():
            if name in self.weights.trained and (may_wait or first.is_cpu):
                is_zero = sampled(self.weights.trained[name]).cpu() == 0
                if int((is_zero & (first.cpu() != 0)).sum()) > max(PRUNED * len(first), 1) and not is_zero.all():
                    return True
        return False

    @contextmanager
    def kept(self, tensors: Iterable[torch.Tensor] | None = None) -> Iterator[None]:
        """What this block writes into these matrices, or into all, leaves their zeros as they are."""
        if tensors is None:
            tensors = (value.data for value in self.weights.trained.values()) if self.notice() else ()
        zeros = [(value, (value == 0) & value.any()) for value in tensors if self.is_known and is_matrix(value)]
        try:
            yield
        finally:
            for value, is_zero in zeros:
                value.masked_fill_(is_zero, 0)


def is_matrix(value: torch.Tensor) -> bool:
    return value.dim() > 1 and value.is_floating_point() and not is_sharded(value)
