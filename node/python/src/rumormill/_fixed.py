"""The tensors that no member trains. All members must have the same ones, and only exports need their numbers."""

import hashlib
import json
import os
import random
import struct
import zlib
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from ._tensors import DTYPES, is_sharded, local, raw, whole
from ._torch import listed

# With more bytes, exports have only the other tensors. That is so for the adapters of a large model.
EXPORTED_BYTES_MAX = 1 << 30
# A sketch stands for at most this number of a tensor's values.
SKETCHED = 1 << 16


def describe(fixed: Mapping[str, torch.Tensor]) -> dict[str, Any]:
    """A hash of their bits, and a sketch of each. Computed tensors differ between machines in their last bits."""
    digest, sketches = hashlib.sha256(), []
    signs = torch.frombuffer(bytearray(random.Random(0).randbytes(SKETCHED)), dtype=torch.uint8) % 2 * 2.0 - 1
    for name, tensor in fixed.items():
        for part, value in plain_parts(name, tensor):
            digest.update(raw(value))
            # bitsandbytes keeps a text there, with the digits of a computed mean.
            if ".quant_state." not in part:
                sketches.append([part, f"{value.dtype}{list(value.shape)}", *sketch(value, signs)])
    return {"frozen": digest.hexdigest(), "sketches": sketches}


def sketch(value: torch.Tensor, signs: torch.Tensor) -> tuple[float, float]:
    """The root mean square of its values, and their projection on random signs in units of that."""
    some = spread(value.to_dense() if value.is_sparse else whole(value), SKETCHED).cpu()
    some = torch.view_as_real(some)[:, 0] if some.is_complex() else some.dequantize() if some.is_quantized else some
    some = some.double().nan_to_num(0, 1e38, -1e38).clamp(-1e38, 1e38)
    norm = float(some.norm())
    return (norm / len(some) ** 0.5, float(some @ signs[: len(some)].double()) / norm) if norm else (0, 0)


def spread(value: torch.Tensor, count: int) -> torch.Tensor:
    """At most this number of its values, evenly apart."""
    return value.detach().reshape(-1)[:: (value.numel() // count + 1) | 1]


def plain_parts(name: str, value: Any) -> Iterator[tuple[str, torch.Tensor]]:
    """A quantized tensor of torchao supports few operators, but the tensors within it are plain."""
    if is_sharded(value) or not hasattr(value, "__tensor_flatten__"):
        yield name, value
        return
    for inner in value.__tensor_flatten__()[0]:
        if torch.is_tensor(part := getattr(value, inner)):
            yield from plain_parts(f"{name}.{inner}", part)


def sample(value: torch.Tensor) -> bytes:
    """Some of a tensor's bytes."""
    parts = (part for _, part in plain_parts("", local(value)))
    return b"".join(raw(part if part.is_sparse else spread(part, 64)) for part in parts)


def checksum(value: torch.Tensor) -> int:
    """Of all its bytes. A sample misses the few codes of a codebook that move."""
    return zlib.crc32(raw(value))


def exported(tensors: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Those that an export has."""
    fixed = {name: value for name, value in tensors.items() if can_export(value)}
    return fixed if sum(value.numel() * value.element_size() for value in fixed.values()) <= EXPORTED_BYTES_MAX else {}


def export(tensors: Mapping[str, torch.Tensor], tied: Mapping[str, str], path: str) -> str | None:
    """Writes them as a safetensors file. Returns a note if something is left out."""
    fixed = exported(tensors)
    header: dict[str, Any] = {"__metadata__": {"tied": json.dumps(tied)}}
    end = 0
    for name, value in fixed.items():
        start, end = end, end + value.numel() * value.element_size()
        header[name] = {"dtype": DTYPES[str(value.dtype)], "shape": value.shape, "data_offsets": [start, end]}
    # The node may read an earlier version meanwhile.
    part = path if path == os.devnull else f"{path}.part"
    with open(part, "wb") as file:
        text = json.dumps(header).encode()
        file.write(struct.pack("<Q", len(text)) + text)
        file.writelines(raw(value) for value in fixed.values())
    if part != path:
        os.replace(part, path)
    lacking = [name for name in tensors if name not in fixed]
    return f"exports lack the frozen {listed(lacking)}; load them with strict=False" if lacking else None


def can_export(value: torch.Tensor) -> bool:
    return str(value.dtype) in DTYPES and (is_sharded(value) or not hasattr(value, "__tensor_flatten__"))
