"""What can be seen of a training loop from outside, without slowing its steps: its loss, and a minibatch."""

import inspect
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import torch
from torch.nn.modules.module import register_module_forward_pre_hook

# The usual names of the loss. The last one is that of Hugging Face's `Trainer`.
LOSS_NAMES = ("loss", "train_loss", "tr_loss_step")
# Number of values of each input that are hashed.
SAMPLE = 4096


def variables_of_callers() -> Iterator[tuple[str, Any]]:
    """The variables of the functions that have led to this call, from the nearest one on, without this package's."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if frame.f_globals.get("__package__") != __package__:
            yield from list(frame.f_locals.items())


def loss_of_caller() -> torch.Tensor | None:
    losses = (value for name, value in variables_of_callers() if name in LOSS_NAMES)
    return next((value for value in losses if torch.is_tensor(value) and value.numel() == 1), None)


class Minibatch:
    """A hash of the first tensors that these modules get in training. It is zero until they get some."""

    def __init__(self, modules: Sequence[torch.nn.Module] = ()) -> None:
        self.hash = 0
        layers = {name: layer for module in modules for name, layer in module.named_modules(prefix=str(id(module)))}
        # A hook would make PyTorch compile the model again. One on the model itself would be saved with it.
        self.ids = set() if any("_orig_mod" in name for name in layers) else set(map(id, layers.values()))
        self.hook = register_module_forward_pre_hook(self.see) if self.ids else None

    def see(self, module: torch.nn.Module, args: tuple[Any, ...]) -> None:
        if is_compiling() or self.hash or id(module) not in self.ids or not torch.is_grad_enabled():
            return
        for value in args:
            if type(value) is torch.Tensor and value.layout == torch.strided and not value.is_nested:
                # Within `torch.vmap`, a tensor has no numbers.
                with suppress(RuntimeError):
                    sample = value.detach().reshape(-1)[:: value.numel() // SAMPLE | 1]
                    self.hash = zlib.crc32(str(sample.tolist()).encode(), self.hash)

    def close(self) -> None:
        if self.hook:
            self.hook.remove()
            self.hook = None


def is_compiling() -> bool:
    """Before PyTorch 2.3, that cannot be asked."""
    return hasattr(torch, "compiler") and hasattr(torch.compiler, "is_compiling") and torch.compiler.is_compiling()
