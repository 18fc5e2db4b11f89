"""A script's *training*: the steps that one model takes from one start. A run shares one training.

The next one begins when the script resets its weights, replaces them for a new loop or optimizer, or trains new
parameters.
"""

import gc
import os
import threading
import weakref
from typing import Any

import torch

from ._command import Error
from ._group import Group, is_grouped
from ._length import outermost_loop
from ._member import Member
from ._observe import frames_of_script
from ._tensors import is_sharded
from ._weights import Weights, optimized
from ._writes import Writes

# In its first steps, a script may well move its weights further than these steps did, as by a clamp.
RESET_STEPS = 20


class Training:
    """`member` is None while it is not shared."""

    def __init__(self, weights: Weights) -> None:
        self.weights, self.writes, self.group = weights, Writes(weights), Group()
        self.member: Member | None = None
        self.steps = 0
        # The number of groups of each optimizer that was called, and the lines that have first led to its `step`.
        self.called = weakref.WeakKeyDictionary[Any, tuple[int, object]]()
        self.stepped, self.loop = set[int](), outermost_loop()
        # The lines that train other models beside this one, such as a probe in each epoch.
        self.beside = set[object]()
        self.lock, self.process, self.holders = threading.Lock(), os.getpid(), 0
        if weights.layers:
            for holder in *weights.layers.values(), *weights.optimizers.values():
                self.watch(holder)
        if not weights.is_sharded and self.group.ranks is not None:
            self.check_ranks()

    def check_ranks(self) -> None:
        own = [repr(part.tolist()) for part in self.writes.first]
        if not self.group.all(self.group.share(own) == own):
            raise Error(
                "the ranks of your script train different weights, as with DeepSpeed's ZeRO, so the first rank's would "
                "overwrite the others; use DistributedDataParallel or `fully_shard`"
            )

    def follow(self, before: "Training") -> None:
        """A model stays pruned from one training to the next."""
        is_same = not self.weights.ids.isdisjoint(before.weights.ids)
        self.writes.pruning.is_known = is_same and before.writes.pruning.notice()

    def owns(self, optimizer: Any) -> bool:
        return not self.weights.ids.isdisjoint(map(id, optimized(optimizer)))

    def is_ended_by(self, optimizer: Any, is_retired: bool) -> bool:
        """Whether this optimizer's next step belongs to another training. A retired one was an earlier one's."""
        known, has_arrived = self.called.get(optimizer), bool(self.member and self.member.has_arrived)
        if known and known[0] == len(optimizer.param_groups) and not self.weights.is_dropped:
            if known[1] in self.beside:
                return False
            is_due = has_arrived or self.writes.is_likely()
            return self.group.share(self.weights.has_thawed or (is_due and self.has_begun_anew(has_arrived, False)))
        place = present_place()
        if self.owns(optimizer):
            trained = {id(value) for value in optimized(optimizer) if value.requires_grad and value.numel()}
            takes_over = not self.stepped.isdisjoint(trained)
            is_ended = self.group.share(self.weights.lacks(trained) or self.has_begun_anew(has_arrived, takes_over))
        else:
            is_ended = is_retired or not self.is_beside(optimizer, place, has_arrived)
        if not is_ended:
            self.note(optimizer, place)
        return is_ended

    def note(self, optimizer: Any, place: object) -> None:
        """Notes that these lines call this optimizer. It is `beside` unless it trains this model."""
        self.called[optimizer] = len(optimizer.param_groups), place if self.owns(optimizer) else (None, place)
        self.stepped.update(map(id, optimized(optimizer)))
        if not self.owns(optimizer):
            self.beside.add((None, place))

    def has_begun_anew(self, has_arrived: bool, is_new_optimizer: bool) -> bool:
        writes = self.writes
        if self.member and self.member.is_testing:
            return False
        if (has_arrived and writes.is_load()) or (is_new_optimizer and writes.is_replacement()):
            return True
        return (has_arrived or is_new_optimizer or self.steps >= RESET_STEPS) and writes.is_reset()

    def is_beside(self, optimizer: Any, place: object, has_arrived: bool) -> bool:
        """Whether the optimizer of another model takes its steps while this training goes on."""
        if self.group.ranks is not None and not is_at_all_ranks(optimizer):
            return True
        if self.weights.is_dropped:
            return False
        is_within = not has_arrived and outermost_loop() == self.loop
        return (None, place) in self.beside or (is_within and self.steps_elsewhere(place))

    def steps_elsewhere(self, place: object) -> bool:
        """Whether the script still has an optimizer of this training that it calls from other lines."""

        def has_one() -> bool:
            return any(own != place and own not in self.beside for _, own in self.called.values())

        return has_one() and gc.collect() >= 0 and has_one()

    def watch(self, holder: object) -> None:
        self.holders += 1
        weakref.finalize(holder, Training.lose_holder, weakref.ref(self)).atexit = False

    @staticmethod
    def lose_holder(reference: "weakref.ref[Training]") -> None:
        """Frees the tensors when the script has dropped all their layers and optimizers. Any thread may call this."""
        if (self := reference()) is None or os.getpid() != self.process:
            return
        self.holders -= 1
        if not self.holders and self.lock.acquire(blocking=False):
            try:
                if self.member:
                    self.member.drop_model()
                else:
                    self.weights.drop(keeps_copy=False)
            finally:
                self.lock.release()


def present_place() -> object:
    """The lines that have led to this call."""
    return tuple((frame.f_code, frame.f_lineno) for frame in frames_of_script())


def is_at_all_ranks(optimizer: Any) -> bool:
    """A model that only one rank trains must not make that rank wait for the others."""
    own = optimized(optimizer)
    wrappers = (thing for thing in gc.get_objects() if type(thing) is torch.nn.parallel.DistributedDataParallel)
    wrapped = (id(value) for wrapper in wrappers for value in wrapper.parameters())
    return is_grouped() and (any(map(is_sharded, own)) or not set(map(id, own)).isdisjoint(wrapped))
