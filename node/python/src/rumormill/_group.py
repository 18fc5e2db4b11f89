"""The ranks of a `torchrun` group, which together are one member. Only the first rank talks to the node."""

from datetime import timedelta
from typing import Any, TypeVar

import torch
import torch.distributed as dist

Value = TypeVar("Value")

# The other ranks wait this long while the first one waits for a friend.
PATIENCE = timedelta(days=365)


def is_grouped() -> bool:
    return bool(dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1)


def is_first_rank() -> bool:
    return not is_grouped() or dist.get_rank() == 0


class Group:
    """All ranks must make the same calls. Without a group, they do nothing.

    The script's own group has a timeout of minutes, and with NCCL takes only tensors on a GPU. So this is another one.
    """

    def __init__(self) -> None:
        self.ranks: Any = dist.new_group(backend="gloo", timeout=PATIENCE) if is_grouped() else None

    def share(self, value: Value) -> Value:
        """The first rank's value."""
        if self.ranks is None:
            return value
        values = [value]
        dist.broadcast_object_list(values, 0, self.ranks, torch.device("cpu"))
        return values[0]

    def all(self, holds: bool) -> bool:
        """Whether it holds at every rank."""
        if self.ranks is None:
            return holds
        least = torch.tensor(int(holds), device="cpu")
        dist.all_reduce(least, dist.ReduceOp.MIN, self.ranks)
        return bool(least)

    def spread(self, numbers: torch.Tensor) -> None:
        """Gives the first rank's numbers to the others."""
        if self.ranks is not None:
            dist.broadcast(numbers, 0, self.ranks)
