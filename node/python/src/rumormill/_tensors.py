"""Reads and writes a tensor, on any device and also if it is sharded."""

from typing import Any

import torch

# The names of number types in safetensors files.
DTYPES = {
    "torch.float64": "F64",
    "torch.float32": "F32",
    "torch.float16": "F16",
    "torch.bfloat16": "BF16",
    "torch.int64": "I64",
    "torch.int32": "I32",
    "torch.int16": "I16",
    "torch.int8": "I8",
    "torch.uint8": "U8",
    "torch.bool": "BOOL",
}
# A tensor's sample has about this number of values.
SAMPLED = 64


def is_sharded(value: torch.Tensor) -> bool:
    return hasattr(value, "placements")


def whole(value: Any) -> torch.Tensor:
    """All ranks must ask for a sharded tensor."""
    full: torch.Tensor = value.full_tensor() if is_sharded(value) else value
    return full


def local(value: Any) -> torch.Tensor:
    """This rank's shard, or the whole tensor."""
    own: torch.Tensor = value.to_local() if is_sharded(value) else value
    return own


def sampled(tensor: torch.Tensor) -> torch.Tensor:
    """A view of some values."""
    value = local(tensor.data)
    if not value.is_contiguous():
        return value.as_strided((min(len(value), SAMPLED),), value.stride()[:1])
    size = value.numel()
    apart = size // SAMPLED | 1
    return value.as_strided((size // apart,), (apart,))


def assign(value: Any, numbers: torch.Tensor) -> None:
    if is_sharded(value):
        from torch.distributed.tensor import distribute_tensor

        own = distribute_tensor(numbers.to(value.dtype), value.device_mesh, value.placements, src_data_rank=None)
        value, numbers = value.to_local(), own.to_local()
    value.copy_(numbers)


def download(numbers: torch.Tensor, value: torch.Tensor) -> torch.Tensor:
    """Copies a value into numbers on the CPU. A copy from a Mac's GPU that also changes the type can be wrong."""
    return numbers.copy_(value if value.dtype == numbers.dtype else value.cpu())


def raw(value: torch.Tensor) -> bytearray:
    """A tensor's bytes."""
    dense = value.to_dense() if value.is_sparse else whole(value)
    # `numpy()` fails if PyTorch is older than the installed NumPy.
    own = bytearray(dense.numel() * dense.element_size())
    if own:
        flat = dense.detach().reshape(-1).to("cpu", copy=True, memory_format=torch.contiguous_format)
        torch.frombuffer(own, dtype=torch.uint8).copy_(flat.view(torch.uint8))
    return own
