"""The tensors of a script's model, by what a run does with them.

* *Trained* parameters have `requires_grad`. Their pseudo-gradient is compressed.
* *Dormant* parameters are frozen, but the script may train them later. They come first among the trained ones.
* *Buffers*, such as the statistics of BatchNorm, travel whole. Matrices do so only if they are small.
* A *copy* of the model that no optimizer holds, such as an average of its weights, is the member's own affair.
* All others are *fixed*. They must begin the same at all members, and only exports need them. If a script changes
  one, such as a codebook, its member's export has its last values.
"""

import hashlib
import os
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any
from weakref import WeakValueDictionary

import torch

from . import _fixed
from ._command import Error
from ._observe import may_unfreeze
from ._tensors import DTYPES, assign, download, is_sharded, local, raw, whole
from ._torch import listed, plain_name, unwrapped

# With more frozen parameters, a node holds them only if the user asks for it.
DORMANT_MAX = 1 << 28


def optimized(optimizer: torch.optim.Optimizer) -> list[torch.Tensor]:
    return [value for group in getattr(optimizer, "param_groups", []) for value in group["params"]]


class Weights:
    """The tensors of some modules, by the prefix of their names, and those of some optimizers.

    If these `are_all` optimizers of the script, parameters that none of them holds are not trained.

    Modules and optimizers are held weakly, so that the script can free them.
    """

    def __init__(
        self, modules: Mapping[str, torch.nn.Module], optimizers: Sequence[torch.optim.Optimizer], are_all: bool = False
    ) -> None:
        self.modules = WeakValueDictionary({prefix: unwrapped(module) for prefix, module in modules.items()})
        self.optimizers = WeakValueDictionary(dict(enumerate(optimizers)))
        self.name = "+".join(type(module).__name__ for module in self.modules.values()) or "tensors"
        self.is_compiled = any("_orig_mod" in name for own in modules.values() for name, _ in own.named_modules())
        # Whether the script has dropped the model, and whether it trains a tensor that is fixed.
        self.is_inspected, self.is_dropped, self.has_thawed = False, False, False
        self.are_all, self.last_frozen = are_all, 0
        # The file with the fixed tensors for exports, and a checksum of each that it has.
        self.fixed_path: str | None = None
        self.checksums: dict[str, int] = {}
        self.classify(are_all)

    def classify(self, are_all: bool = False, is_of_protocol_20: bool = False) -> None:
        """Sorts the tensors. The successor of a run of release 0.3.0 shares others."""
        optimizers = list(self.optimizers.values())
        layers = [layer for module in self.modules.values() for layer in module.modules()]
        if any(type(layer).__name__ == "FullyShardedDataParallel" for layer in layers):
            raise Error("FullyShardedDataParallel hides the model's parameters; shard it with `fully_shard` instead")
        tensors = self.state()
        self.held = {id(value) for each in optimizers for value in optimized(each)}
        known = {id(value) for value in tensors.values()}
        loose = {id(value): value for each in optimizers for value in optimized(each) if id(value) not in known}
        tensors |= {f"parameter{number}": value for number, value in enumerate(loose.values())}
        for name, value in tensors.items():
            check(name, value)
        # A GAN's loop may switch off all parameters of the optimizer whose turn it is not.
        resting = [each for each in optimizers if not any(value.requires_grad for value in optimized(each))]
        active = {id(value) for value in tensors.values() if value.requires_grad}
        active |= {id(value) for each in resting for value in optimized(each)}
        self.holders: dict[int, tuple[dict[str, Any], str]] = {
            id(value): (own._buffers, name) for own in layers for name, value in own.named_buffers(recurse=False)
        }
        dormant: set[int] = set()
        if is_of_protocol_20:
            may_be_buffer = {id(value) for value in tensors.values()}
        else:
            copies = copies_among(layers, self.held) if are_all else set()
            tensors = {name: value for name, value in tensors.items() if id(value) not in copies}
            dormant = (active - self.held if are_all else set()) | thawing(tensors.values(), active, layers)
            active, may_be_buffer = active - dormant, set(self.holders)
        self.sort(tensors, active, dormant, may_be_buffer)
        self.ids = {id(value) for value in self.trained.values()}
        # The modules through which the script can look at trained parameters.
        self.layers = WeakValueDictionary(
            {id(own): own for own in layers if any(id(value) in self.ids for value in own.parameters())}
        )
        self.is_sharded = any(map(is_sharded, tensors.values()))
        self.sizes = [value.numel() for value in self.shared()]
        self.starts = [0, *accumulate(self.sizes)]
        # The number of tensors that the run does not train yet.
        self.asleep = len(self.dormant)
        self.fixed_ids = {id(value) for value in self.fixed.values() if value.numel()}
        self.fixed_names = list(self.fixed)
        self.fixed_bytes = sum(value.numel() * value.element_size() for value in self.fixed.values())
        self.samples = {name: _fixed.sample(value) for name, value in {**self.fixed, **self.dormant}.items()}

    def sort(self, tensors: dict[str, torch.Tensor], active: set[int], dormant: set[int], buffers: set[int]) -> None:
        self.dormant: dict[str, torch.Tensor] = {}
        self.trained: dict[str, torch.Tensor] = {}
        self.fixed: dict[str, torch.Tensor] = {}
        self.buffers: dict[str, int] = {}
        self.tied: dict[str, str] = {}
        first_names: dict[int, str] = {}
        travels = {id(value) for value in tensors.values() if id(value) in buffers and may_travel(value)}
        matrices = sum(value.numel() for value in tensors.values() if value.dim() > 1 and id(value) in travels)
        has_room = matrices <= 4096 + sum(value.numel() for value in tensors.values() if value.requires_grad) // 100
        for name, value in tensors.items():
            if id(value) in first_names:
                self.tied[name] = first_names[id(value)]
            elif value.numel() and (id(value) in active or id(value) in dormant):
                (self.trained if id(value) in active else self.dormant)[name], first_names[id(value)] = value, name
            elif (value.dim() < 2 or has_room) and id(value) in travels:
                self.buffers[name], first_names[id(value)] = id(value), name
            else:
                self.fixed[name] = value
        if not self.trained:
            raise ValueError("no parameter of the model has requires_grad; set it for those that should learn")
        self.trained = self.dormant | self.trained
        self.names = [*self.trained, *self.buffers]

    def state(self) -> dict[str, torch.Tensor]:
        """The modules' `state_dict`, under the names that it has without wrappers."""
        self.is_inspected = True
        try:
            return {
                prefix + plain_name(name): value
                for prefix, module in self.modules.items()
                for name, value in module.state_dict(keep_vars=True).items()
                if torch.is_tensor(value)
            }
        finally:
            self.is_inspected = False

    def shared(self, places: Sequence[int] | None = None) -> list[torch.Tensor]:
        """The trained tensors and then the buffers, or some of them, as real numbers.

        Changes of `data` do not spoil a backward pass that is still to come, as that of a GAN's generator.
        """
        state: dict[str, torch.Tensor] = {}
        values = []
        for name in self.names if places is None else (self.names[place] for place in places):
            if name in self.trained:
                value = self.trained[name]
            elif holder := self.holders.get(self.buffers[name]):
                # A module may replace its buffers at any time.
                value = holder[0][holder[1]]
            else:
                value = (state := state or self.state())[name]
            values.append(torch.view_as_real(value.data) if value.is_complex() else value.data)
        return values

    def hold(self, parameters: list[torch.Tensor]) -> frozenset[int]:
        """Notes the parameters of an optimizer, and returns those that are shared."""
        self.held.update(map(id, parameters))
        return frozenset(self.ids.intersection(map(id, parameters)))

    def lacks(self, ids: set[int]) -> bool:
        """Whether some of these parameters are not shared, but would be if the model were found anew."""
        unknown = ids - self.ids
        own = (id(value) for module in self.modules.values() for value in module.parameters())
        return bool(unknown) and (self.are_all or not unknown.isdisjoint(own))

    def is_trained(self, value: torch.Tensor) -> bool:
        return value.requires_grad and id(value) in self.held

    def frozen(self) -> int:
        """The number of parameters before the first one that the script trains."""
        if self.is_dropped:
            return self.last_frozen
        places = (place for place, value in enumerate(self.dormant.values()) if self.is_trained(value))
        return self.starts[next(places, len(self.dormant))]

    def note_start(self) -> None:
        """Notes that the run has begun. Dormant parameters have its numbers, and the script may free fixed tensors."""
        self.samples |= {name: _fixed.sample(value) for name, value in self.dormant.items()}
        # Even a weak reference would keep `Module.to` from moving a quantized tensor.
        self.fixed = {}

    def drop(self, keeps_copy: bool) -> None:
        """Lets go of all tensors. A copy on the CPU may stand in for the shared ones."""
        pairs = zip(self.names, self.shared(), strict=True) if keeps_copy else ()
        copies, self.last_frozen = {name: value.cpu() for name, value in pairs}, self.frozen()
        self.trained = {name: value for name, value in copies.items() if name in self.trained}
        self.holders = {self.buffers[name]: (copies, name) for name in copies if name in self.buffers}
        self.is_dropped, self.dormant, self.fixed, self.ids = True, {}, {}, set()

    def thaw(self, frozen: int) -> None:
        """Notes how many parameters the run does not train yet."""
        self.asleep = min(self.asleep, bisect_right(self.starts, frozen) - 1)

    def check_thawed(self) -> None:
        if held := self.held & self.fixed_ids:
            parameters = (value for module in self.modules.values() for value in module.parameters())
            self.has_thawed |= any(value.requires_grad and id(value) in held for value in parameters)

    def export_fixed(self, fixed: Mapping[str, torch.Tensor], path: str) -> str | None:
        """Writes the file for exports. Returns a note if it lacks something."""
        if not self.is_sharded and path != os.devnull:
            self.fixed_path = path
            self.checksums = {name: _fixed.checksum(value) for name, value in _fixed.exported(fixed).items()}
        return _fixed.export(fixed, self.tied, path)

    def copy(self) -> list[torch.Tensor]:
        """The tensors that the run trains, and the buffers."""
        with torch.inference_mode(False):
            return [whole(value).to("cpu", copy=True) for value in self.shared()[self.asleep :]]

    def parts(self, numbers: torch.Tensor) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Each shared tensor with its part of the file's numbers."""
        parts: Sequence[torch.Tensor] = numbers.split(self.sizes)
        for value, part in zip(self.shared(), parts, strict=True):
            yield value, part.view(value.shape)

    def describe(self) -> dict[str, Any]:
        shapes = [(name, tuple(value.shape)) for name, value in zip(self.names, self.shared(), strict=True)]
        return _fixed.describe(self.fixed) | {
            "tensors": shapes[: len(self.trained)],
            "buffers": shapes[len(self.trained) :],
            "thawing": len(self.dormant),
            "name": self.name,
            "memory": self.host_bytes(),
        }

    def optimizer_steps(self) -> int:
        """The steps that the optimizers have counted, as Adam does. A script that resumes has loaded them."""
        states = (state for own in self.optimizers.values() for state in getattr(own, "state", {}).values())
        return next((int(state["step"]) for state in states if isinstance(state, dict) and "step" in state), 0)

    def host_bytes(self) -> int:
        """The memory that the script needs as a member: a copy for looks, what rounding takes, and pinned memory."""
        total = 0
        for value in self.shared():
            size, is_rounded = value.numel() * value.element_size(), value.element_size() == 2
            # PyTorch rounds pinned memory up to a power of two, and keeps it.
            pinned = 1 << (4 * value.numel() - 1).bit_length() if value.is_cuda else 0
            total += size * (1 + is_rounded) + pinned
        return total

    def digest(self) -> str:
        """A hash of the parameters that the run trains. Of sharded ones, it has this rank's part."""
        digest = hashlib.sha256()
        for value in self.shared()[self.asleep : len(self.trained)]:
            digest.update(raw(local(value)))
        return digest.hexdigest()[:16]

    def write(self, numbers: torch.Tensor) -> None:
        for value, part in self.parts(numbers):
            download(part, whole(value))

    def read(self, numbers: torch.Tensor) -> None:
        """Dormant parameters stay as they are. The script may have changed them, as it does those of a teacher."""
        for value, part in list(self.parts(numbers))[self.asleep :]:
            # The median of two counters may be no integer. It is cut off, as when an export is loaded.
            assign(value, part)
        torch.clear_autocast_cache()

    def are_near(self, numbers: torch.Tensor) -> bool:
        """Whether the trained tensors have these numbers, apart from rounding."""
        pairs = list(self.parts(numbers))[: len(self.trained)]
        return all(torch.allclose(whole(value).cpu(), part.to(value.dtype), 1e-4, 1e-5) for value, part in pairs)

    def unshared_change(self, is_whole: bool) -> str | None:
        """A note if the script changes a tensor that it does not train.

        If the comparison `is_whole`, the file for exports gets such changes. Otherwise it looks only at samples.
        """
        state = self.state() if self.fixed_names else {}
        fixed = {name: state[name] for name in self.fixed_names if name in state}
        unshared = fixed | dict(list(self.dormant.items())[: self.asleep])
        unshared = {name: value for name, value in unshared.items() if not self.is_trained(value)}
        names = [name for name, value in unshared.items() if _fixed.sample(value) != self.samples[name]]
        if is_whole and self.fixed_path and len(fixed) == len(self.fixed_names):
            changed = [name for name, before in self.checksums.items() if _fixed.checksum(fixed[name]) != before]
            if changed:
                self.export_fixed(fixed, self.fixed_path)
            names += [name for name in changed if name in unshared and name not in names]
        if not names:
            return None
        fate = "your export has your own" if self.checksums.keys() >= set(names) else "exports lack them"
        return f"no optimizer trains {listed(names)}, so each member keeps its changes to itself, and {fate}"


def copies_among(layers: list[torch.nn.Module], held: set[int]) -> set[int]:
    """The tensors of the modules that are built like one with all trained parameters, and have none of them."""

    def build(layer: torch.nn.Module) -> object:
        return [value.shape for value in layer.parameters()]

    owned = {id(layer): held.intersection(map(id, layer.parameters())) for layer in layers}
    trained = set[int]().union(*owned.values())
    originals = [(type(layer), build(layer)) for layer in layers if trained and owned[id(layer)] == trained]
    # A layer may be as large as a frozen one by chance.
    originals = [
        own for own in originals if not own[0].__module__.startswith("torch.") or own[0] is torch.nn.Sequential
    ]
    copies = [layer for layer in layers if not owned[id(layer)] and (type(layer), build(layer)) in originals]
    return {id(value) for layer in copies for value in (*layer.parameters(), *layer.buffers())}


def thawing(tensors: Iterable[torch.Tensor], active: set[int], layers: list[torch.nn.Module]) -> set[int]:
    """The frozen parameters that the script may train later. Nodes hold these, and friends may have to fetch them."""
    parameters = [value for value in tensors if type(value) is torch.nn.Parameter or is_sharded(value)]
    frozen = [value for value in parameters if id(value) not in active and value.is_floating_point()]
    asked = os.environ.get("RUMORMILL_UNFREEZE")
    is_small = sum(value.numel() for value in frozen) <= DORMANT_MAX
    has_adapters = any(hasattr(type(layer), "merge_and_unload") or hasattr(layer, "lora_A") for layer in layers)
    may_thaw = asked == "1" if asked else bool(frozen) and is_small and not has_adapters and may_unfreeze()
    return set(map(id, frozen)) if may_thaw else set()


def check(name: str, value: torch.Tensor) -> None:
    if value.is_meta or torch.nn.parameter.is_lazy(value):
        raise ValueError(f"{name} has no numbers yet; load the model, and call a lazy one once, before it is shared")


def may_travel(value: torch.Tensor) -> bool:
    """Whether it is a buffer with numbers that a float holds."""
    is_plain = str(value.dtype) in DTYPES and value.layout == torch.strided and value.numel() > 0
    if isinstance(value, torch.nn.Parameter) or not is_plain:
        return False
    return bool(value.cpu().double().abs().max() <= (1e38 if value.is_floating_point() else 1 << 24))
