"""What can be seen of a training loop from outside, without slowing its steps: its loss, and a minibatch."""

import inspect
import zlib
from collections.abc import Sequence
from typing import Any

import torch

# The usual names of the loss. The last one is that of Hugging Face's `Trainer`.
LOSS_NAMES = ("loss", "train_loss", "tr_loss_step")
# Number of values of each input that are hashed.
SAMPLE = 4096


def loss_of_caller() -> torch.Tensor | None:
    """The variable with the loss, in the nearest function that has led to this call and has one."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        for name in LOSS_NAMES:
            value = frame.f_locals.get(name)
            if torch.is_tensor(value) and value.numel() == 1:
                return value
    return None


class Minibatch:
    """A hash of the inputs of the next forward pass that trains. It is zero until there is one."""

    def __init__(self, modules: Sequence[torch.nn.Module] = ()) -> None:
        self.hash = 0
        # Lightning calls only the children. A hook within a compiled module would make PyTorch compile it again.
        watched = [each for module in modules for each in (module, *module.children())]
        if any("_orig_mod" in name for module in watched for name, _ in module.named_children()):
            watched = list(modules)
        self.hooks = [module.register_forward_pre_hook(self.see, with_kwargs=True) for module in watched]

    def see(self, _: torch.nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        if is_compiling() or self.hash or not torch.is_grad_enabled():
            return
        for value in (*args, *kwargs.values()):
            if torch.is_tensor(value) and value.layout == torch.strided and not value.is_nested:
                sample = value.detach().reshape(-1)[:: value.numel() // SAMPLE | 1]
                self.hash = zlib.crc32(str(sample.tolist()).encode(), self.hash)

    def close(self) -> None:
        while self.hooks:
            self.hooks.pop().remove()


def is_compiling() -> bool:
    """Before PyTorch 2.3, that cannot be asked."""
    return hasattr(torch, "compiler") and hasattr(torch.compiler, "is_compiling") and torch.compiler.is_compiling()
