"""What can be seen of a training loop from outside, without slowing its steps: its loss, and a minibatch."""

import inspect
import itertools
import linecache
import os
import re
import sys
import sysconfig
import zlib
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from types import CodeType, FrameType
from typing import Any, TypeGuard, cast

import torch
from torch.nn.modules.module import register_module_forward_pre_hook

PLUMBING = {"torch", "rumormill", "sitecustomize", "contextlib", "copy", "copyreg", "pickle"}
# Python's own modules, and the programs of its environment.
LIBRARIES = (sysconfig.get_path("stdlib") + os.sep, sysconfig.get_path("scripts") + os.sep, "<frozen")
UNFREEZING = re.compile(
    r"^[^#]*(\.requires_grad\s*=(?!=|\s*False)|requires_grad_\((?!False)|[Uu]nfreeze|\.fine_tune\(|Finetuning)"
)
# The usual names of the loss. The last ones are those of the `Trainer`s of Hugging Face and Lightning.
LOSS_NAMES = ("loss", "train_loss", "tr_loss_step", "closure_result")
# Number of values of each input that are hashed.
SAMPLE = 4096


def is_compiling() -> bool:
    """Before PyTorch 2.3, that cannot be asked."""
    return hasattr(torch, "compiler") and hasattr(torch.compiler, "is_compiling") and torch.compiler.is_compiling()


def is_plumbing(frame: FrameType) -> bool:
    """Whether it is a function of PyTorch, of this package, or of Python's own copying."""
    return frame.f_globals.get("__name__", "").partition(".")[0] in PLUMBING


def frames_of_callers() -> Iterator[FrameType]:
    """The functions that have led to this call, from the nearest one on."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if not is_plumbing(frame):
            yield frame


def is_library(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith(LIBRARIES) or "-packages" + os.sep in frame.f_code.co_filename


def frames_of_script() -> list[FrameType]:
    """The same from the outermost one on, without what has started the script, such as a notebook's kernel."""
    frames = list(frames_of_callers())[::-1]
    return list(itertools.dropwhile(is_library, frames)) or frames


def locals_of(frame: FrameType) -> Mapping[str, Any]:
    if not frame.f_code.co_flags & inspect.CO_OPTIMIZED or sys.version_info >= (3, 13) or sys.gettrace():
        return frame.f_locals
    # The frame would keep this snapshot, and with it tensors that the loop has deleted.
    snapshot = frame.f_locals
    own = dict(snapshot)
    if {"locals", "vars"}.isdisjoint(frame.f_code.co_names):
        snapshot.clear()
    else:
        # `settings = locals()` is the same dictionary. What it lacked then follows `settings` in it.
        for name in itertools.dropwhile(lambda name: own[name] is not snapshot, own):
            del snapshot[name]
    return own


def variables_of(frame: FrameType) -> Mapping[str, Any]:
    return ChainMap(cast(dict[str, Any], locals_of(frame)), frame.f_globals)


def variables_of_callers() -> Iterator[tuple[str, Any]]:
    for frame in frames_of_callers():
        yield from list(locals_of(frame).items())


class LossVariable:
    """The loss in the nearest function that has one. A search is slow, so the last place is tried first."""

    def __init__(self) -> None:
        # The function that had it, and how many calls away that was.
        self.code: CodeType | None = None
        self.depth = 0

    def read(self) -> torch.Tensor | None:
        try:
            frame: FrameType | None = sys._getframe(self.depth)
        except ValueError:
            frame = None
        if frame and frame.f_code is self.code and (loss := loss_in(frame)) is not None:
            return loss
        frame, self.depth = inspect.currentframe(), 0
        while frame := frame and frame.f_back:
            self.depth += 1
            if not is_plumbing(frame) and may_have_loss(frame.f_code) and (loss := loss_in(frame)) is not None:
                self.code = frame.f_code
                return loss
        return None


def may_have_loss(code: CodeType) -> bool:
    is_module = not code.co_flags & inspect.CO_OPTIMIZED
    return is_module or not set(LOSS_NAMES).isdisjoint(code.co_varnames + code.co_cellvars)


def loss_in(frame: FrameType) -> torch.Tensor | None:
    variables = locals_of(frame)
    for name in LOSS_NAMES:
        if isinstance(value := variables.get(name), torch.Tensor) and value.numel() == 1:
            return value
    return None


def may_unfreeze() -> bool:
    """Whether the script's own files have code that unfreezes parameters."""
    files = {frame.f_code.co_filename for frame in frames_of_callers() if not is_library(frame)}
    return any(UNFREEZING.search(line) for file in files for line in linecache.getlines(file))


def watchable_layers(modules: Sequence[torch.nn.Module]) -> set[int]:
    """The ids of their layers. A compiled model has none, because a hook would make PyTorch compile it again."""
    layers = {name: layer for module in modules for name, layer in module.named_modules(prefix=str(id(module)))}
    return set() if any("_orig_mod" in name for name in layers) else set(map(id, layers.values()))


def is_plain(value: object) -> TypeGuard[torch.Tensor]:
    return type(value) is torch.Tensor and value.layout == torch.strided and not value.is_nested


class Minibatch:
    """A hash of the first tensors that these modules get in training. It is zero until they get some."""

    def __init__(self, modules: Sequence[torch.nn.Module] = ()) -> None:
        self.hash, self.ids = 0, watchable_layers(modules)
        # A hook on the model itself would be saved with it.
        self.hook = register_module_forward_pre_hook(self.see) if self.ids else None

    def see(self, module: torch.nn.Module, args: tuple[Any, ...]) -> None:
        if is_compiling() or self.hash or id(module) not in self.ids or not torch.is_grad_enabled():
            return
        for value in filter(is_plain, args):
            # Within `torch.vmap`, a tensor has no numbers.
            with suppress(RuntimeError):
                sample = value.detach().reshape(-1)[:: value.numel() // SAMPLE | 1]
                self.hash = zlib.crc32(str(sample.tolist()).encode(), self.hash)

    def close(self) -> None:
        if self.hook:
            self.hook.remove()
            self.hook = None
