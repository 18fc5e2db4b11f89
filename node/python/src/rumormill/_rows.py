"""Whether a script still trains on fresh rows, or has seen them several times.

Hashes of some early rows are the *witnesses*, and each later minibatch is searched for them. Augmented rows never come
again, so the epochs of a `DataLoader` count, too. No hash leaves this process.
"""

import functools
import random
import weakref
from contextlib import suppress
from typing import Any

import torch
from torch import Tensor
from torch.nn.modules.module import register_module_forward_pre_hook
from torch.utils.data import DataLoader

from ._observe import is_compiling, is_plain, watchable_layers

# Rows are fresh until the script has gone through them this number of times.
PASSES = 2
# The witnesses are so many rows, or those of so many minibatches.
WITNESSES, WITNESSED_BATCHES = 128, 32
# A hash covers at most this number of a row's values, and a search this number of rows.
VALUES_MAX, ROWS_MAX = 256, 1 << 16
# Windows of a text overlap. So long rows of tokens are compared by each run of this number of tokens.
RUN = 24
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
        # How often each witness has come again. It stays on the device.
        self.sightings: Tensor | None = None
        self.steps, self.epochs = 0, 0
        self.hook = register_module_forward_pre_hook(self.see) if self.layers else None
        watch_loaders()

    def close(self) -> None:
        if self.hook:
            self.hook.remove()
            self.hook = None

    def see(self, module: torch.nn.Module, args: tuple[Any, ...]) -> None:
        if is_compiling() or self.entry not in (None, id(module)) or id(module) not in self.layers:
            return
        rows = next((value for value in args if is_plain(value) and value.dim() and value.numel()), None)
        if rows is not None and torch.is_grad_enabled():
            # Within `torch.vmap`, a tensor has no numbers. And the script may move to another device.
            with suppress(RuntimeError):
                self.search(hashes_of(rows.detach()))
                self.entry = id(module)

    def search(self, hashes: Tensor) -> None:
        if self.sightings is not None:
            self.sightings += (hashes.reshape(-1, 1)[:ROWS_MAX] == self.witnesses[0]).any(0)
            return
        self.witnesses.append(hashes[:WITNESSES, 0])
        if sum(map(len, self.witnesses)) >= WITNESSES or len(self.witnesses) == WITNESSED_BATCHES:
            self.witnesses = [torch.cat(self.witnesses)]
            self.sightings = torch.zeros_like(self.witnesses[0])

    def count_step(self) -> None:
        # An evaluation's iterator is gone by now.
        self.epochs += bool(iterators) and self.steps > 0
        iterators.clear()
        self.steps += 1

    def is_due(self) -> bool:
        """Whether to ask now. That waits for the device, so it is done twice in each doubling of the steps."""
        return self.steps // (self.steps & -self.steps) in (1, 3)

    def is_seen(self) -> bool:
        return self.entry is not None

    def has_watched_enough(self) -> bool:
        return EARLIER_STEPS_PER_STEP * self.steps >= self.earlier

    def have_repeated(self) -> bool:
        again = 0 if self.sightings is None else int(self.sightings.cpu().median())
        return max(again, self.epochs) * (self.earlier + self.steps) >= PASSES * max(self.steps, 1)


def hashes_of(rows: Tensor) -> Tensor:
    """A row of hashes for each row of a minibatch. Integer arithmetic gives the same ones at each place in it."""
    rows = rows.reshape(len(rows), -1)
    if not (rows.is_floating_point() or rows.is_complex()) and rows.shape[1] >= 2 * RUN and rows.element_size() >= 4:
        values = rows.long().unfold(1, RUN, 1)
    else:
        some = rows[:ROWS_MAX, :: (rows.shape[1] // VALUES_MAX + 1) | 1]
        values = some.float().contiguous().view(torch.int32).long().unsqueeze(1)
    return (values * factors(values.device)[: values.shape[2]]).sum(2)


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
