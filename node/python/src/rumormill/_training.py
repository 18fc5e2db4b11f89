"""A script's *training*: the steps that one model takes from one start. A run shares one training.

The next one begins when the script resets its weights, loads some for a new loop, or trains new parameters.
"""

import gc
import os
import threading
import weakref
from typing import Any

from ._command import Error
from ._group import Group
from ._length import outermost_loop
from ._member import Member
from ._observe import frames_of_script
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

    def owns(self, optimizer: Any) -> bool:
        return not self.weights.ids.isdisjoint(map(id, optimized(optimizer)))

    def is_ended_by(self, optimizer: Any) -> bool:
        """Whether this optimizer's next step belongs to another training. All ranks get the same answer."""
        known = self.called.get(optimizer)
        if known and known[0] == len(optimizer.param_groups) and not self.weights.is_dropped:
            has_arrived = bool(self.member and self.member.has_arrived)
            is_due = known[1] not in self.beside and (has_arrived or self.writes.is_counted())
            return self.group.share(self.weights.has_thawed or (is_due and self.has_begun_anew(has_arrived)))
        place = tuple((frame.f_code, frame.f_lineno) for frame in frames_of_script())
        is_ended = self.group.share(self.is_ended_by_new(optimizer, place))
        if not is_ended:
            self.called[optimizer] = len(optimizer.param_groups), place
            self.stepped.update(map(id, optimized(optimizer)))
        return is_ended

    def ignore(self, optimizer: Any) -> None:
        """Notes that this optimizer trains a model which is never shared."""
        self.called[optimizer] = len(optimizer.param_groups), None
        self.beside.add(None)

    def is_ended_by_new(self, optimizer: Any, place: object) -> bool:
        has_arrived = bool(self.member and self.member.has_arrived)
        if self.owns(optimizer):
            trained = {id(value) for value in optimized(optimizer) if value.requires_grad and value.numel()}
            takes_over = not self.stepped.isdisjoint(trained)
            return not trained <= self.weights.ids or self.has_begun_anew(takes_over or has_arrived)
        if (
            place not in self.beside
            and not has_arrived
            and outermost_loop() == self.loop
            and self.steps_elsewhere(place)
        ):
            self.beside.add(place)
        return place not in self.beside or self.weights.is_dropped

    def has_begun_anew(self, is_new_loop: bool) -> bool:
        if is_new_loop and self.writes.is_load():
            return True
        return (is_new_loop or self.steps >= RESET_STEPS) and self.writes.is_reset()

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
                self.weights.drop()
            finally:
                self.lock.release()
