"""How often a script's training goes through its rows.

Hashes of some early rows are the *witnesses*, and each later minibatch is searched for them. Augmented rows never come
again, so the progress of a `DataLoader` counts, too. No hash leaves this process.
"""

import functools
import gc
import math
import random
import weakref
from contextlib import suppress
from typing import Any

import torch
from torch import Tensor
from torch.nn.modules.module import register_module_forward_pre_hook
from torch.utils.data.dataloader import DataLoader, _BaseDataLoaderIter

from ._observe import is_compiling, is_plain, watchable_layers

# A training on fresh rows goes through them at most twice. An estimate of that needs some room.
PASSES_MAX = 2.5
# It is first estimated after this number of steps, and from the witnesses only if this part of them has come again.
STEPS_MIN, SEEN_MIN = 12, 0.1
# The witnesses are so many rows, or those of so many minibatches.
WITNESSES, WITNESSED_BATCHES = 128, 32
# A hash covers at most this number of a row's values, and a search this number of hashes.
VALUES_MAX, HASHES_MAX = 256, 1 << 18
# Windows of a text overlap, so they are compared by runs of tokens. Shorter runs would come again in any text.
RUN_MIN, RUN_MAX = 16, 32
# A script that goes on from earlier steps must watch one in this number of them anew, before it knows anything.
EARLIER_STEPS_PER_STEP = 4

# The iterators that data loaders have made since the last step.
iterators = weakref.WeakSet[Any]()


class Freshness:
    """`earlier` are the steps that the run had taken before this script has started."""

    def __init__(self, modules: list[torch.nn.Module], earlier: int) -> None:
        self.layers, self.earlier = watchable_layers(modules), earlier
        # The layer that gets the minibatch: the first one that is called with a tensor.
        self.entry: int | None = None
        self.witnesses: list[Tensor] = []
        # Padding and templates come again even in fresh rows. So a witness counts only if its minibatch has it once.
        self.are_rare: list[Tensor] = []
        # How often each witness has come again. It stays on the device.
        self.sightings: Tensor | None = None
        # Its steps, and those before which a data loader has begun anew.
        self.steps, self.epochs = 0, 0
        # The iterators that are under way, with the minibatches that each had yielded. And their passes in a step.
        alive = (own for own in gc.get_objects() if issubclass(type(own), _BaseDataLoaderIter))
        self.yielded = weakref.WeakKeyDictionary({own: own._num_yielded for own in alive})
        self.loader_pace = 0.0
        self.hook = register_module_forward_pre_hook(self.see) if self.layers else None
        watch_loaders()
        iterators.clear()

    def close(self) -> None:
        if self.hook:
            self.hook.remove()
            self.hook = None

    def see(self, module: torch.nn.Module, args: tuple[Any, ...]) -> None:
        if is_compiling() or self.entry not in (None, id(module)) or id(module) not in self.layers:
            return
        rows = next((value for value in args if is_plain(value) and value.dim() and value.numel()), None)
        if rows is not None and torch.is_grad_enabled() and not is_transformed(rows):
            # The script may have moved to another device.
            with suppress(RuntimeError):
                self.search(hashes_of(rows.detach()))
                self.entry = id(module)

    def search(self, hashes: Tensor) -> None:
        column = hashes.reshape(-1, 1)
        if self.sightings is not None:
            self.sightings += (column == self.witnesses[0]).any(0)
            return
        witnesses = torch.stack([row[7 * at % len(row)] for at, row in enumerate(hashes[:WITNESSES])])
        self.witnesses.append(witnesses)
        self.are_rare.append((column == witnesses).sum(0) == 1)
        if sum(map(len, self.witnesses)) >= WITNESSES or len(self.witnesses) == WITNESSED_BATCHES:
            self.witnesses = [torch.cat(self.witnesses)]
            self.are_rare = [torch.cat(self.are_rare)]
            self.sightings = torch.zeros_like(self.witnesses[0])

    def count_step(self) -> None:
        # An evaluation's iterator is gone by now.
        self.epochs += bool(iterators)
        iterators.clear()
        self.steps += 1
        for iterator, before in list(self.yielded.items()) if self.steps <= STEPS_MIN else ():
            # A stream has no length.
            with suppress(TypeError, NotImplementedError, ZeroDivisionError):
                self.loader_pace = max(self.loader_pace, (iterator._num_yielded - before) / len(iterator) / self.steps)

    def is_due(self) -> bool:
        """Whether to ask now. That waits for the device, so it is done twice in each doubling of the steps."""
        return self.steps // (self.steps & -self.steps) in (1, 3)

    def is_seen(self) -> bool:
        return self.entry is not None or self.loader_pace > 0

    def has_watched_enough(self) -> bool:
        return self.steps >= max(STEPS_MIN, self.earlier / EARLIER_STEPS_PER_STEP)

    def are_too_few(self, steps_left: int | None) -> bool:
        """Whether the training goes through the rows too often. If its length is unknown, only its past counts."""
        pace = max(self.loader_pace, max(self.witnessed_passes(), self.epochs) / max(self.steps, 1))
        return pace * (self.earlier + self.steps + (steps_left or 0)) > PASSES_MAX

    def witnessed_passes(self) -> float:
        if self.sightings is None:
            return 0
        counts = (self.sightings + 1).mul(self.are_rare[0]).cpu()
        again = counts[counts > 0] - 1
        if not len(again):
            return math.inf
        seen = float((again > 0).float().mean())
        # So many passes find that part of the rows, if these are drawn at random.
        drawn = -math.log1p(-min(seen, 0.5)) if seen >= SEEN_MIN else 0
        return max(drawn, float(again.median()))


def is_transformed(rows: Tensor) -> bool:
    """Within `torch.vmap` a tensor must not be kept, and a tracer would record the search."""
    return bool(torch._C._functorch.is_functorch_wrapped_tensor(rows) or torch._C._get_tracing_state())


def hashes_of(rows: Tensor) -> Tensor:
    """A row of hashes for each row of a minibatch. Integer arithmetic gives the same ones at each place in it."""
    are_tokens = rows.dim() == 2 and rows.dtype in (torch.int32, torch.int64)
    if are_tokens and 2 * rows.shape[1] >= 3 * RUN_MIN:
        hashes = rows[: max(HASHES_MAX // rows.shape[1], 1), :HASHES_MAX].long()
        run = 1
        while run < RUN_MAX and 3 * run <= rows.shape[1]:
            hashes = hashes[:, :-run] * factors(rows.device)[run] + hashes[:, run:]
            run *= 2
        return hashes
    rows = rows.reshape(len(rows), -1)
    some = rows[: HASHES_MAX // 4, :: (rows.shape[1] // VALUES_MAX + 1) | 1]
    bits = some.float().contiguous().view(torch.int32).long()
    return (bits * factors(bits.device)[: bits.shape[1]]).sum(1, keepdim=True)


@functools.cache
def factors(device: torch.device) -> Tensor:
    generator = random.Random(0)
    with torch.inference_mode(False):
        return torch.tensor([generator.getrandbits(62) | 1 for _ in range(VALUES_MAX)], device="cpu").to(device)


@functools.cache
def watch_loaders() -> None:
    begin = DataLoader.__iter__

    @functools.wraps(begin)
    def __iter__(loader: Any) -> Any:
        iterator = begin(loader)
        if torch.is_grad_enabled():
            iterators.add(iterator)
        return iterator

    DataLoader.__iter__ = __iter__  # type: ignore[method-assign]
