"""The tensors of a script's model, by what a run does with them.

* *Trained* parameters have `requires_grad`. Their pseudo-gradient is compressed.
* *Buffers*, such as the statistics of BatchNorm, travel whole. Matrices do so only if they are small.
* All others are *fixed*. They must be the same at all members, and only exports need them.
"""

import hashlib
import json
import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch

from ._torch import listed, plain_name, unwrapped

__all__ = ["Weights", "optimized", "unwrapped"]

# With more bytes of fixed tensors, exports have only the others. That is so for the adapters of a large model.
FIXED_BYTES_MAX = 1 << 30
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


def optimized(optimizer: torch.optim.Optimizer) -> list[torch.Tensor]:
    return [value for group in getattr(optimizer, "param_groups", []) for value in group["params"]]


class Weights:
    """The tensors of some modules, by the prefix of their names, and those of some optimizers."""

    def __init__(self, modules: Mapping[str, torch.nn.Module], optimizers: Sequence[torch.optim.Optimizer]) -> None:
        self.modules = modules
        tensors = self.state()
        known = {id(value) for value in tensors.values()}
        loose = {id(value): value for each in optimizers for value in optimized(each) if id(value) not in known}
        tensors |= {f"parameter{number}": value for number, value in enumerate(loose.values())}
        # A GAN's loop may switch off all parameters of the optimizer whose turn it is not.
        resting = [each for each in optimizers if not any(value.requires_grad for value in optimized(each))]
        paused = {id(value) for each in resting for value in optimized(each)}
        self.trained: dict[str, torch.Tensor] = {}
        self.fixed: dict[str, torch.Tensor] = {}
        self.buffer_names: list[str] = []
        self.tied: dict[str, str] = {}
        first_names: dict[int, str] = {}
        for name, value in tensors.items():
            check(name, value)
        matrices = sum(value.numel() for value in tensors.values() if value.dim() > 1 and may_travel(value))
        has_room = matrices <= 4096 + sum(value.numel() for value in tensors.values() if value.requires_grad) // 100
        for name, value in tensors.items():
            if id(value) in first_names:
                self.tied[name] = first_names[id(value)]
            elif value.numel() and (value.requires_grad or id(value) in paused):
                self.trained[name], first_names[id(value)] = value, name
            elif (value.dim() < 2 or has_room) and may_travel(value):
                self.buffer_names.append(name)
                first_names[id(value)] = name
            else:
                self.fixed[name] = value
        if not self.trained:
            raise ValueError("no parameter of the model has requires_grad; set it for those that should learn")
        self.ids = {id(value) for value in self.trained.values()}
        self.samples = {name: sample(value) for name, value in self.fixed.items()}
        self.sizes = [value.numel() for value in self.shared()]

    def state(self) -> dict[str, torch.Tensor]:
        """The modules' `state_dict`, under the names that it has without wrappers."""
        return {
            prefix + plain_name(name): value
            for prefix, module in self.modules.items()
            for name, value in unwrapped(module).state_dict(keep_vars=True).items()
            if torch.is_tensor(value)
        }

    def shared(self, with_buffers: bool = True) -> list[torch.Tensor]:
        """The trained tensors and then the buffers, as real numbers. A module may replace its buffers at any time.

        Changes of `data` do not spoil a backward pass that is still to come, as that of a GAN's generator.
        """
        names = self.buffer_names if with_buffers else []
        state = self.state() if names else {}
        values = [value.data for value in (*self.trained.values(), *(state[name] for name in names))]
        return [torch.view_as_real(value) if value.is_complex() else value for value in values]

    def parts(self, numbers: torch.Tensor) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Each shared tensor with its part of the file's numbers."""
        parts: Sequence[torch.Tensor] = numbers.split(self.sizes)
        for value, part in zip(self.shared(), parts, strict=True):
            yield value, part.view(value.shape)

    def describe(self) -> dict[str, Any]:
        names, frozen = [*self.trained, *self.buffer_names], hashlib.sha256()
        shapes = [(name, tuple(value.shape)) for name, value in zip(names, self.shared(), strict=True)]
        for value in self.fixed.values():
            frozen.update(raw(value))
        return {
            "tensors": shapes[: len(self.trained)],
            "buffers": shapes[len(self.trained) :],
            "frozen": frozen.hexdigest(),
            "name": "+".join(type(unwrapped(module)).__name__ for module in self.modules.values()) or "tensors",
        }

    def write(self, numbers: torch.Tensor) -> None:
        for value, part in self.parts(numbers):
            part.copy_(value)

    def read(self, numbers: torch.Tensor) -> None:
        for value, part in self.parts(numbers):
            # The median of two counters may be no integer. It is cut off, as when an export is loaded.
            value.copy_(part)

    def are_near(self, numbers: torch.Tensor) -> bool:
        """Whether the trained tensors have these numbers, apart from rounding."""
        pairs = list(self.parts(numbers))[: len(self.trained)]
        return all(torch.allclose(value.cpu(), part.to(value.dtype), 1e-4, 1e-5) for value, part in pairs)

    def write_fixed(self, path: str) -> str | None:
        """Writes what only exports need, as a safetensors file. Returns a note if something is left out."""
        fixed = {name: value for name, value in self.fixed.items() if str(value.dtype) in DTYPES}
        if sum(value.numel() * value.element_size() for value in fixed.values()) > FIXED_BYTES_MAX:
            fixed = {}
        header: dict[str, Any] = {"__metadata__": {"tied": json.dumps(self.tied)}}
        end = 0
        for name, value in fixed.items():
            start, end = end, end + value.numel() * value.element_size()
            header[name] = {"dtype": DTYPES[str(value.dtype)], "shape": value.shape, "data_offsets": [start, end]}
        with open(path, "wb") as file:
            text = json.dumps(header).encode()
            file.write(struct.pack("<Q", len(text)) + text)
            file.writelines(raw(value) for value in fixed.values())
        lacking = [name for name in self.fixed if name not in fixed]
        return f"exports lack the frozen {listed(lacking)}; load them with strict=False" if lacking else None

    def unshared_change(self) -> str | None:
        """A note if the script has begun to change a fixed tensor."""
        state = self.fixed | (self.state() if self.fixed else {})
        names = [name for name, first in self.samples.items() if sample(state[name]) != first]
        if names:
            return (
                f"{listed(names)} had no requires_grad at the start, so their changes are neither shared nor exported"
            )
        return None


def check(name: str, value: torch.Tensor) -> None:
    if value.is_meta or torch.nn.parameter.is_lazy(value):
        raise ValueError(f"{name} has no numbers yet; load the model, and call a lazy one once, before it is shared")
    if hasattr(value, "placements"):
        raise TypeError(f"{name} is sharded; each rank needs the whole model, as with DistributedDataParallel")


def may_travel(value: torch.Tensor) -> bool:
    """Whether it is a buffer with numbers that a float holds."""
    is_plain = str(value.dtype) in DTYPES and value.layout == torch.strided and value.numel() > 0
    if isinstance(value, torch.nn.Parameter) or not is_plain:
        return False
    return bool(value.cpu().double().abs().max() <= (1e38 if value.is_floating_point() else 1 << 24))


def sample(value: torch.Tensor) -> bytes:
    """Some of a tensor's bytes."""
    return bytes(raw(value if value.is_sparse else value.detach().reshape(-1)[:: value.numel() // 64 | 1]))


def raw(value: torch.Tensor) -> bytes | memoryview:
    """A tensor's bytes."""
    dense = value.to_dense() if value.is_sparse else value
    flat = dense.detach().reshape(-1).to("cpu", copy=True, memory_format=torch.contiguous_format)
    return flat.view(torch.uint8).numpy().data if value.numel() else b""
