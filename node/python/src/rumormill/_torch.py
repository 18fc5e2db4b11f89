"""A PyTorch module as a model, on any device and in any precision."""

import hashlib
import json
import os
import struct
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Any, Protocol, cast

import numpy as np
import torch

from ._model import Array, Function, Mode, bare, read_into, write_arrays

# With more numbers that are not trained, an export gets only the buffers.
ADDED_MAX = 1 << 28


class Normalization(Protocol):
    """A layer with running statistics. PyTorch declares all attributes of a `Module` as tensors or modules."""

    momentum: float | None


class TorchModel:
    """Its parameters with `requires_grad` are trained."""

    def __init__(self, module: torch.nn.Module) -> None:
        self.module = module
        parameters = {plain_name(name): value for name, value in unwrapped(module).named_parameters()}
        if names := [name for name, value in parameters.items() if value.is_meta]:
            raise ValueError(f"{listed(names)}: on the device meta, there are no numbers; load the model first")
        try:
            torch.empty(0).numpy()
        except RuntimeError as error:
            raise RuntimeError("PyTorch before 2.3 needs an older numpy: pip install 'numpy<2'") from error
        self.trained = {name: value for name, value in parameters.items() if value.requires_grad and value.numel()}
        # The node's steps are dense, but PyTorch never trains these rows.
        embeddings = [layer for layer in module.modules() if getattr(layer, "padding_idx", None) is not None]
        self.padding = [
            (layer.weight, layer.padding_idx, layer.weight[layer.padding_idx].detach().clone())
            for layer in embeddings
            if isinstance(layer, torch.nn.Embedding | torch.nn.EmbeddingBag) and layer.weight.requires_grad
        ]
        if not self.trained:
            raise ValueError("no parameter of the model has requires_grad; set it for those that should learn")
        if names := [name for name, value in self.trained.items() if value.is_complex()]:
            raise TypeError(f"{listed(names)}: complex numbers are not trained; store them with torch.view_as_real")
        self.is_on_cpu = all(value.device.type == "cpu" for value in module.parameters())
        # Layers stay in eval mode if the user has singled them out, or if they hold pretrained statistics.
        self.switched = [
            layer for layer in module.modules() if layer.training or not (module.training or has_statistics(layer))
        ]
        if resting := len(list(module.modules())) - len(self.switched):
            print(f"{resting} layers stay in eval mode; `model.train()` would train them, too", file=sys.stderr)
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
        modes, devices = [layer.training for layer in self.switched], {p.device for p in self.module.parameters()}
        generators: list[tuple[Any, tuple[Any, ...]]] = [(torch, (torch.get_rng_state(),))]
        for device in devices:
            kind: Any = getattr(torch, device.type, None)
            if hasattr(kind, "get_rng_state"):
                generators.append((kind, (kind.get_rng_state(device), device)))
        try:
            with torch.inference_mode(False):
                yield
        finally:
            for kind, state in generators:
                kind.set_rng_state(*state)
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
        for weight, row, first in self.padding:
            weight.detach()[row] = first
        torch.clear_autocast_cache()

    def write_parameters(self, file: IO[bytes]) -> None:
        write_arrays(file, map(to_numpy, self.trained.values()))

    def write_gradient(self, loss: Function, rows: Array, seed: int, file: IO[bytes]) -> float:
        self.prepare(seed, "train")
        buffers = {} if self.is_checked else {name: value.clone() for name, value in self.module.named_buffers()}
        for parameter in self.trained.values():
            parameter.grad = None
        with torch.enable_grad():
            value = bare(loss(torch.from_numpy(rows)))
        if not (torch.is_tensor(value) and value.requires_grad):
            remedy = 'compute it from the model, without .item(), or pass method="spsa"'
            raise TypeError(f"loss returns no tensor with a gradient; {remedy}")
        if not self.is_checked and any(parameter.grad is not None for parameter in self.trained.values()):
            raise RuntimeError("loss calls backward() itself; only return the loss, and the package does that")
        value.backward()
        if not self.is_checked:
            self.check_first_step(value, buffers)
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
        momenta = {layer: cast(Normalization, layer).momentum for layer in self.statistics}
        for layer, values in self.statistics.items():
            for buffer, value in zip(layer.buffers(), values, strict=True):
                buffer.copy_(value)
        # The first minibatch replaces the statistics of the layers that it reaches.
        for count, rows in enumerate(batches if momenta else [], 1):
            for layer in momenta:
                cast(Normalization, layer).momentum = 1 / count
            self.call(loss, rows, 0, "validate")
        for layer, momentum in momenta.items():
            cast(Normalization, layer).momentum = momentum
            self.statistics[layer] = list(layer.buffers())

    def complete_export(self, path: str) -> None:
        """Adds the module's buffers, frozen parameters and tied names to the node's file."""
        state = {plain_name(name): value for name, value in unwrapped(self.module).state_dict(keep_vars=True).items()}
        added = {name: value for name, value in state.items() if name not in self.trained and torch.is_tensor(value)}
        if sum(value.numel() for value in added.values()) > ADDED_MAX:
            added = {name: value for name, value in added.items() if not isinstance(value, torch.nn.Parameter)}
        if not added and not self.padding:
            return
        with open(path, "rb") as old:
            header = json.loads(old.read(struct.unpack("<Q", old.read(8))[0]))
        header = {"__metadata__": header["__metadata__"] | {"rumormill_trained": str(len(self.trained))}}
        end, tensors = 0, self.trained | added
        for name, value in tensors.items():
            header[name] = {"dtype": "F32", "shape": value.shape, "data_offsets": [end, end + 4 * value.numel()]}
            end += 4 * value.numel()
        text = json.dumps(header).encode()
        text += b" " * (-len(text) % 8)
        with open(path + ".part", "wb") as new:
            new.write(struct.pack("<Q", len(text)) + text)
            new.writelines(to_numpy(value).tobytes() for value in tensors.values())
        os.replace(path + ".part", path)

    def prepare(self, seed: int, mode: Mode) -> None:
        """Sets the random numbers and the layers' modes."""
        # Seeding all devices takes as long as a step of a small model.
        (torch.default_generator if self.is_on_cpu else torch).manual_seed(seed)
        if mode != self.mode:
            self.mode = mode
            for layer in self.switched:
                # Running statistics differ between members, but those of a minibatch do not.
                layer.training = mode == "train" or (mode == "validate" and has_statistics(layer))

    def check_first_step(self, loss: torch.Tensor, buffers: dict[str, torch.Tensor]) -> None:
        """Names what training will not reach. `buffers` are those before the step."""
        self.is_checked = True
        own = {id(value) for value in self.module.parameters()}
        if shapes := [str(list(value.shape)) for value in parameters_of(loss) if id(value) not in own]:
            raise ValueError(
                f"loss uses parameters outside the model, of shapes {listed(shapes)}; to train them, make them a part "
                "of the model, as with a ModuleDict; to keep them as they are, call requires_grad_(False) on them"
            )
        if names := [name for name, value in self.trained.items() if value.grad is None]:
            remedy = "if the loss never uses them, set requires_grad=False, or they take random steps"
            warnings.warn(f"there is no gradient for {listed(names)}; {remedy}", stacklevel=1)
        after = self.module.named_buffers()
        if names := [name for name, value in after if not torch.equal(value, buffers.get(name, value))]:
            remedy = "at the end, each member measures the statistics of BatchNorm anew"
            warnings.warn(
                f"the buffers {listed(names)} change in training and are not agreed on: {remedy}", stacklevel=1
            )


def parameters_of(loss: torch.Tensor) -> Iterator[torch.Tensor]:
    """The parameters that a loss was computed from."""
    seen, nodes = set(), [loss.grad_fn]
    while nodes:
        if (node := nodes.pop()) is not None and node not in seen:
            seen.add(node)
            nodes += [before for before, _ in node.next_functions]
            if isinstance(value := getattr(node, "variable", None), torch.nn.Parameter):
                yield value


def unwrapped(module: torch.nn.Module) -> torch.nn.Module:
    """The module within `torch.compile`, `DataParallel` and `DistributedDataParallel`."""
    if isinstance(module, torch.nn.DataParallel | torch.nn.parallel.DistributedDataParallel):
        return unwrapped(module.module)
    inner = dict(module.named_children()).get("_orig_mod")
    return module if inner is None else unwrapped(inner)


def plain_name(name: str) -> str:
    """The name that a tensor has if no part of its model is compiled."""
    return name.replace("_orig_mod.", "")


def has_statistics(layer: torch.nn.Module) -> bool:
    return bool(getattr(layer, "track_running_stats", False))


def to_numpy(tensor: torch.Tensor) -> Array:
    dense = tensor.to_dense() if tensor.is_sparse else tensor
    real = torch.view_as_real(dense.detach()) if dense.is_complex() else dense.detach()
    return real.to("cpu", torch.float32).numpy()


def listed(names: list[str]) -> str:
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
