"""A PyTorch module as a model, on any device and in any precision."""

import hashlib
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Any

import numpy as np
import torch

from ._model import Array, Function, Mode, read_into, write_arrays


class TorchModel:
    """Its parameters with `requires_grad` are trained."""

    def __init__(self, module: torch.nn.Module) -> None:
        self.module = module
        self.trained = {
            name: value for name, value in module.named_parameters() if value.requires_grad and value.numel()
        }
        if not self.trained:
            raise ValueError("no parameter of the model has requires_grad; set it for those that should learn")
        if names := [name for name, value in self.trained.items() if value.is_complex()]:
            raise TypeError(f"{listed(names)}: complex numbers are not trained; store them with torch.view_as_real")
        self.is_on_cpu = all(value.device.type == "cpu" for value in module.parameters())
        # Layers stay in eval mode if the user has singled them out, or if they hold pretrained statistics.
        self.switched = [
            layer for layer in module.modules() if layer.training or not (module.training or has_statistics(layer))
        ]
        # Trial weights spoil running statistics. These are the ones that count.
        self.statistics = {
            layer: [value.clone() for value in layer.buffers()] for layer in self.switched if has_statistics(layer)
        }
        self.needs_autograd = False
        self.mode: Mode | None = None
        self.is_checked = False

    def describe(self, loss: Function, rows: Array) -> dict[str, Any]:
        frozen = hashlib.sha256()
        for value in self.module.parameters():
            if not value.requires_grad:
                frozen.update(np.ascontiguousarray(to_numpy(value)).data)
        tensors = [(name, tuple(value.shape)) for name, value in self.trained.items()]
        return {"tensors": tensors, "gradients": True, "frozen": frozen.hexdigest(), "name": type(self.module).__name__}

    @contextmanager
    def borrowed(self) -> Iterator[None]:
        modes, generator = [layer.training for layer in self.switched], torch.get_rng_state()
        try:
            yield
        finally:
            torch.set_rng_state(generator)
            for layer, is_training in zip(self.switched, modes, strict=True):
                layer.training = is_training
            for layer, values in self.statistics.items():
                for buffer, value in zip(layer.buffers(), values, strict=True):
                    buffer.copy_(value)

    def read_parameters(self, file: IO[bytes]) -> None:
        file.seek(0)
        for value in self.trained.values():
            if self.is_on_cpu and value.dtype == torch.float32:
                read_into(file, value.detach().numpy())
            else:
                value.detach().copy_(torch.from_numpy(read_into(file, np.empty(value.shape, np.float32))))

    def write_parameters(self, file: IO[bytes]) -> None:
        write_arrays(file, map(to_numpy, self.trained.values()))

    def write_gradient(self, loss: Function, rows: Array, seed: int, file: IO[bytes]) -> float:
        self.prepare(seed, "train")
        buffers = {} if self.is_checked else {name: value.clone() for name, value in self.module.named_buffers()}
        for parameter in self.trained.values():
            parameter.grad = None
        with torch.enable_grad():
            value = loss(torch.from_numpy(rows))
        if not (torch.is_tensor(value) and value.requires_grad):
            raise TypeError("loss returns no tensor with a gradient; compute it from the model, without .item()")
        value.backward()
        if not self.is_checked:
            self.check_first_step(buffers)
        gradients = (torch.zeros(p.shape) if p.grad is None else p.grad for p in self.trained.values())
        write_arrays(file, map(to_numpy, gradients))
        return float(value.detach())

    def call(self, function: Function, rows: Array, seed: int, mode: Mode) -> Any:
        self.prepare(seed, mode)
        try:
            with torch.set_grad_enabled(self.needs_autograd):
                return function(torch.from_numpy(rows))
        except RuntimeError as error:
            if self.needs_autograd or "does not require grad" not in str(error):
                raise
        # The loss takes derivatives itself, as a gradient penalty does.
        self.needs_autograd = True
        return self.call(function, rows, seed, mode)

    def finish(self, loss: Function, batches: list[Array]) -> None:
        """Measures running statistics anew, on the same rows at every member."""
        momenta = {layer: layer.momentum for layer in self.statistics}
        for count, rows in enumerate(batches if momenta else [], 1):
            for layer in momenta:
                if count == 1:
                    layer.reset_running_stats()
                layer.momentum = 1 / count
            self.call(loss, rows, 0, "validate")
        for layer, momentum in momenta.items():
            layer.momentum = momentum
            self.statistics[layer] = list(layer.buffers())

    def prepare(self, seed: int, mode: Mode) -> None:
        """Sets the random numbers and the layers' modes."""
        # Seeding all devices takes as long as a step of a small model.
        (torch.default_generator if self.is_on_cpu else torch).manual_seed(seed)
        if mode != self.mode:
            self.mode = mode
            for layer in self.switched:
                # Running statistics differ between members, but those of a minibatch do not.
                layer.training = mode == "train" or (mode == "validate" and has_statistics(layer))

    def check_first_step(self, buffers: dict[str, torch.Tensor]) -> None:
        """Warns of what training will not reach. `buffers` are those before the step."""
        self.is_checked = True
        if names := [name for name, value in self.trained.items() if value.grad is None]:
            remedy = "if the loss never uses them, set requires_grad=False, or they take random steps"
            warnings.warn(f"there is no gradient for {listed(names)}; {remedy}", stacklevel=1)
        after = self.module.named_buffers()
        if names := [name for name, value in after if not torch.equal(value, buffers.get(name, value))]:
            remedy = "exports lack them, so save the module itself; GroupNorm and LayerNorm have none"
            warnings.warn(
                f"the buffers {listed(names)} change in training and are not agreed on: {remedy}", stacklevel=1
            )


def has_statistics(layer: torch.nn.Module) -> bool:
    return bool(getattr(layer, "track_running_stats", False))


def to_numpy(tensor: torch.Tensor) -> Any:
    dense = tensor.to_dense() if tensor.is_sparse else tensor
    return dense.detach().to("cpu", torch.float32).numpy()


def listed(names: list[str]) -> str:
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
