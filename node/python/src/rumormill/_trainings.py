"""Makes a run of each training of a script. The node stays the same, and so do its members and tickets."""

import os
import sys
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from weakref import WeakSet

import torch

from ._held_out import COMPARISON, HeldOut
from ._link import Alone, Link
from ._member import Member
from ._steps import open_calls
from ._training import Training, present_place
from ._watch import warn
from ._weights import Weights

# A run takes a second or two to begin. So after this number of short trainings in a row, the next ones begin alone.
SHORT_MAX = 8
# A training is short up to this number of steps. A longer one gets its run then.
SHORT_STEPS = 100

Optimizer = torch.optim.Optimizer


class Run:
    """The run of the script's present training, or of its last one."""

    def __init__(self, evaluations: HeldOut) -> None:
        self._member: Member | None = None
        self._evaluations = evaluations

    @property
    def number(self) -> int:
        """This member's number, from 0."""
        return self._member.number if self._member else 0

    @property
    def step(self) -> int:
        """The steps of the run, with those of the present round."""
        return self._member.step if self._member else 0

    @property
    def is_finished(self) -> bool:
        """Whether the run has ended. From then on, steps leave the model as it is."""
        return bool(self._member and self._member.is_finished)

    def log(self, loss: Any = None, *, held_out: Any = None) -> None:
        """Names the training loss, or one on held-out rows. The run is rolled back if either diverges.

        A loop with a variable `loss` need not name that.
        """
        if self._member:
            self._member.log(loss, held_out)
        # A comparison also needs those of a script that is alone, or has taken its last step.
        if held_out is not None and COMPARISON in os.environ:
            self._evaluations.note(float(held_out))

    def agreed(self) -> AbstractContextManager[None]:
        """Within this block, the model has the weights that all members agree on, as it has after `eval()`."""
        return self._member.agreed() if self._member else nullcontext()


class Trainings:
    """`find` returns the weights that an optimizer trains, without those of some others, or None."""

    def __init__(self, link: Link | None, find: Callable[[Optimizer, Collection[Any]], Weights | None]) -> None:
        self.evaluations = HeldOut()
        self.link, self.find, self.run = link, find, Run(self.evaluations)
        self.present: Training | None = None
        # The optimizers of earlier trainings.
        self.retired = WeakSet[Any]()
        # The short trainings in a row, and those of which the node has not heard.
        self.short, self.skipped = 0, 0
        self.is_deferred, self.has_others = False, False
        # The calls of `step` that are under way, one within the other.
        self.depth = 0
        # Whether the node has had the last line of the present training, although that goes on.
        self.has_left = False
        if link:
            self.evaluations.listen()

    @property
    def member(self) -> Member | None:
        return self.present.member if self.present else None

    def begin(self, weights: Weights, is_within_loop: bool) -> None:
        """Ends the present training, and waits for the run of the next one."""
        training = self.replace(weights)
        self.is_deferred, skipped, self.skipped = False, self.skipped, 0
        try:
            training.member = Member(
                weights, training.writes, self.link, training.group, self.evaluations, is_within_loop, skipped
            )
        except Alone:
            training.writes.begin()
        self.run._member = training.member

    def abandon(self) -> None:
        """Leaves the present run without a last line, because the script has failed."""
        # The node may end as soon as the link is closed, and a backup must be whole by then.
        if member := self.member:
            member.abandon()
        if self.present and self.link:
            self.link.close()
        self.present = None
        self.evaluations.close()

    def end(self, has_next: bool = False) -> None:
        """Leaves the present run, without its last steps."""
        if (training := self.present) is None:
            return
        with training.lock:
            self.retired.update(training.called)
            self.present, has_others, self.has_others = None, self.has_others, False
            if training.member:
                training.member.close(has_next=has_next, has_others=has_others)
            elif self.link and not (self.is_deferred or self.has_left):
                self.link.say("farewell", weights="alone", next=has_next)
            self.has_left = False

    def before_step(self, optimizer: Optimizer) -> None:
        training = self.present
        # An exception may have ended the calls that seem to be open.
        self.depth = max(open_calls(), 1) if self.depth else 1
        is_inner = self.depth > 1
        if not is_inner and (training is None or training.is_ended_by(optimizer, optimizer in self.retired)):
            self.follow(optimizer)
        elif training and self.is_deferred and training.steps >= SHORT_STEPS and not is_inner:
            self.short = 0
            self.enter(optimizer, self.find(optimizer, self.retired) or training.weights, defers=False)
        if (training := self.present) is None or training.weights.is_dropped:
            return
        if not is_inner:
            training.writes.before_step()
        if training.member and not training.member.before_step(optimizer) and training.beside and not self.has_others:
            self.has_others = warn(
                "your script trains another model within the loop of the shared one, and that other model trains alone"
            )

    def after_step(self, optimizer: Optimizer, loss: Any) -> None:
        self.depth = max(self.depth - 1, 0)
        if (training := self.present) is None or training.weights.is_dropped:
            return
        training.steps += not self.depth
        if training.member:
            training.member.after_step(optimizer, loss)
            if training.member.is_dismissed and not self.depth:
                training.member.close()
                training.member, self.run._member, self.has_left = None, None, True
        elif not self.depth:
            training.writes.note()

    def follow(self, optimizer: Optimizer) -> None:
        """Begins a training with this step."""
        before = self.present
        is_back = optimizer in self.retired
        # If this optimizer stays, so do the others of its training, as those of a GAN.
        given_up = [] if not before or optimizer in before.called else list(before.called)
        retired = () if is_back else [*self.retired, *given_up]
        short = self.short + 1 if before and before.steps < SHORT_STEPS else 0
        defers = short >= SHORT_MAX and not is_back
        # Finding the modules takes longer than a short training.
        weights = Weights({}, [optimizer]) if defers else self.find(optimizer, retired)
        if weights is None:
            if before:
                before.note(optimizer, present_place())
            return
        self.skipped, self.short = self.skipped + self.is_deferred, short
        self.enter(optimizer, weights, defers)

    def enter(self, optimizer: Optimizer, weights: Weights, defers: bool) -> None:
        if defers:
            self.defer(weights)
        else:
            self.begin(weights, is_within_loop=True)
        assert self.present
        self.present.note(optimizer, present_place())
        self.retired.difference_update([optimizer, *weights.optimizers.values()])

    def defer(self, weights: Weights) -> None:
        if not self.is_deferred and self.link:
            print(
                f"note: your script begins many short trainings, so each next one trains alone for {SHORT_STEPS} steps",
                file=sys.stderr,
            )
        self.replace(weights)
        self.is_deferred = True

    def replace(self, weights: Weights) -> Training:
        """Ends the present training, and makes the next one, still without a run."""
        before = self.present
        self.end(has_next=True)
        self.evaluations.begin_training()
        self.run._member = None
        self.present = training = Training(weights)
        if before:
            training.follow(before)
        return training
