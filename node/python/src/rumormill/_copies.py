"""A friend's first weights are replaced by the run's. So is all that the script has computed from them."""

import gc
from contextlib import suppress

import torch

from ._weights import Weights


def replace_copies(weights: Weights, numbers: torch.Tensor) -> None:
    """Gives the run's numbers to the copies of the model, such as an average or a target network.

    The model itself must still have the script's first weights. The gradient at these is dropped.
    """
    for value in weights.trained.values():
        if value.grad is not None:
            value.grad.zero_()
    if weights.is_sharded:
        return
    changed: dict[tuple[int, ...], list[tuple[torch.Tensor, torch.Tensor]]] = {}
    for old, new in list(weights.parts(numbers))[: len(weights.trained)]:
        changed.setdefault(tuple(old.shape), []).append((old, new))
    # `isinstance` would wake lazy objects of other packages.
    tensors = [thing for thing in gc.get_objects() if type(thing) in (torch.Tensor, torch.nn.Parameter)]
    own = {value.data_ptr() for value in weights.shared()}
    for copy in tensors:
        # Nested tensors have no shape, others have no numbers, and those of `inference_mode` cannot change.
        with suppress(RuntimeError):
            for old, new in changed.get(tuple(copy.shape), []):
                if copy.data_ptr() not in own and is_copy(copy, old):
                    copy.data.copy_(new)
                    break


def is_copy(copy: torch.Tensor, original: torch.Tensor) -> bool:
    """Many tensors are all zeros or all ones, so such a one is taken for no copy."""
    if not copy.is_floating_point() or copy.grad_fn:
        return False
    first, same = original.reshape(-1)[:8].cpu(), copy.data.reshape(-1)[:8].cpu()
    if not torch.equal(first.to(same.dtype), same) or bool((original == first[0].item()).all()):
        return False
    return torch.equal(original.to(copy), copy.data)
