"""A script as a member of a run. It counts the steps of the optimizers, and obeys the node between two of them.

An order to train *merges* the last round's result into the weights. When the round has enough steps, the member *cuts*:
it writes a fragment of its weights for the node. It then trains on until the next order comes, or up to a limit.
After the last step of its loop, it *arrives*: it waits until the node *releases* it with the agreed model.
If that would take long, or the run lacks many of its steps, it keeps its own weights instead.
"""

import random
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import numpy as np
import torch

from ._copies import replace_copies
from ._fragments import Fragments
from ._group import Group
from ._length import Length
from ._link import Channel
from ._looks import Looks
from ._orthogonal import Orthogonalizer
from ._recovery import WINDOW, Brake, Losses
from ._steps import RANGE_STEPS, RangeTest, StepCounter
from ._watch import Watch, warn
from ._weights import Weights

# A script that comes after this number of the run's steps is told that its schedule begins anew.
LATE_STEPS = 100
# How long a script that has ended with its own weights waits until the run has its last steps.
LAST_ROUND_WAIT_S = 120
LATE_NOTE = "your script begins its own schedule, unless it resumes from a checkpoint or follows `run.step`"


class Member:
    """A member of a run.

    `number` is its number, from 0. `step` is the number of steps in the run, with those of the present round.
    `is_finished` tells whether the run has ended. From then on, steps leave the model as it is.
    """

    def __init__(
        self,
        weights: Weights,
        connection: socket.socket | None,
        explain: Callable[[], str | None] = lambda: None,
        is_within_loop: bool = False,
    ) -> None:
        """Waits for the first round. In a `torchrun` group, the ranks without a connection follow the first one."""
        self.number, self.step, self.is_finished = 0, 0, False
        self._node = Channel(connection, explain, Group())
        self._weights = weights = self._node.open(weights)
        self._fragments, self._watch = Fragments(weights), Watch(weights)
        self._counter, self._range_test, self._length = StepCounter(weights), RangeTest(), Length(is_within_loop)
        self._looks = Looks(weights, self._fetch, self._may_look)
        # The calls that an exchange has yet to make. They remain if Ctrl-C interrupts it.
        self._pending_calls: list[Callable[[], None]] = []
        self._round = Round()
        self._losses, self._brake = Losses(), Brake()
        self._orthogonalizer = Orthogonalizer(weights, self._node.group)
        # The order that has brought an agreed model, as long as no step has counted since.
        self._given: dict[str, Any] | None = None
        # The steps of a search for the learning rate that is under way, and the steps after the run's end.
        self._tested, self._undone = 0, 0
        self._obey_next(waits=True)
        weights.note_dormant()
        self._go_on()
        self._round.began, self._round.copying = time.monotonic(), 0.0
        own = f"{int(torch.randint(1 << 31, (), device='cpu'))} {self.number} {self.step}"
        random.seed(own)
        np.random.seed(random.getrandbits(32))
        torch.manual_seed(random.getrandbits(63))

    def log(self, loss: Any = None, *, held_out: Any = None) -> None:
        """Names the training loss, or one on held-out rows. The run is rolled back if either diverges.

        A loop with a variable `loss` need not name that.
        """
        self._losses.log(loss, held_out)

    @contextmanager
    def agreed(self) -> Iterator[None]:
        """Within this block, the model has the weights that all members agree on, as it has after `eval()`."""
        self._resume()
        if self._given:
            yield
            return
        began = time.monotonic()
        try:
            self._looks.hide()
            self._looks.show(partial(self._fetch, is_asked=True))
            yield
        finally:
            self._round.began += time.monotonic() - began
            self._looks.hide()

    def before_step(self, optimizer: torch.optim.Optimizer) -> bool:
        """Returns whether the optimizer trains this member's model."""
        if not self._counter.enter(optimizer):
            return False
        if self._counter.depth == 1 and not self._is_testing(optimizer):
            if self._looks.hide():
                self._looks.tell_once(
                    "your script has loaded weights in the middle of the run, which the other members cannot follow; "
                    "it goes on with those from before"
                )
            if self._looks.loads:
                self._looks.loads = 0
                self._orthogonalizer.forget()
            self._orthogonalizer.before_step(optimizer, self._counter.known[optimizer].ids)
        self._brake.before_step(optimizer, is_outermost=self._counter.depth == 1)
        return True

    def after_step(self, optimizer: torch.optim.Optimizer) -> None:
        steps = self._counter.leave(optimizer)
        if steps is not None:
            self._brake.after_step()
            self._orthogonalizer.after_step()
        if steps is None or self._tested:
            return
        self._resume()
        if self._given and (self.is_finished or not steps):
            return self._undo(steps)
        if not steps:
            # With several optimizers, one's loss may be another's gain.
            self._losses.is_meaningful = False
            return
        now, length = self._round, self._length
        self._watch.count_step()
        length.count(steps, self._counter.is_new)
        now.taken, self.step, self._looks.lines.step = now.taken + steps, self.step + steps, self._watch.steps
        if now.taken > now.due - WINDOW or (length.left is not None and length.left < WINDOW):
            self._losses.note_step()
        if self._given:
            self._given = None
            self._node.say("progress", **self._progress())
        arrives = self._node.group.share(length.left == 0) and now.releases
        if not arrives or now.taken >= now.left:
            self._go_on()
        if arrives:
            self._end_round("arrives")

    def leave(self, wait_s: float | None = None) -> None:
        """Sends the last steps, and waits for the agreed model with them. Weights that the script has loaded stay."""
        self._node.set_timeout(wait_s)
        self._resume()
        self._report_undone()
        loaded = self._weights.copy() if self._looks.has_loaded else None
        self._looks.hide()
        if self.is_finished:
            self._load()
        elif self._is_on_its_own() and self._node.group.ranks is None:
            self._node.set_timeout(LAST_ROUND_WAIT_S)
            with suppress(TimeoutError):
                self._finish()
        else:
            self._finish()
        if loaded:
            self._weights.restore(loaded)
            self._looks.has_loaded = True

    def _finish(self) -> None:
        if not self._given:
            return self._end_round("last")
        self._node.say("exits")
        while not self.is_finished:
            if (order := self._node.hear(waits=True)) and order["do"] == "finish":
                self._take(order)

    def _is_on_its_own(self) -> bool:
        """Whether it has its own weights at its end, because the run is late."""
        return bool(self._given.get("is_own")) if self._given else not self._round.waits

    def holds(self) -> str:
        """Which weights the model has, in the words of the protocol."""
        if self._looks.has_loaded:
            return "loaded"
        if self._given and not self._is_on_its_own():
            return "last" if self.is_finished or self._given["is_common"] else "agreed"
        return "own" if self._looks.shown is None else "agreed"

    def close(self, holds: str | None = None) -> None:
        if holds:
            self._report_undone()
            self._node.say("farewell", weights=holds)
        self._looks.stop()
        self._watch.minibatch.close()
        self._node.close()

    def _go_on(self) -> None:
        """Merges and cuts what is due. Returns when the script may take a step."""
        now = self._round
        while not self.is_finished:
            if now.order and now.taken >= now.due:
                self._cut(None)
            elif now.order and self._node.group.ranks is not None:
                # Within a round, the node says nothing but that the run has ended.
                return
            elif not self._obey_next(waits=not now.order and now.taken >= now.ahead):
                return

    def _end_round(self, reason: str) -> None:
        """Sends all steps so far, and waits for an agreed model."""
        while not self._round.order and not self._given:
            if reason == "arrives" and not self._round.waits:
                # What it saves now must have its last steps.
                self._round.is_stale = True
                return
            self._obey_next(waits=True)
        if not self._given:
            self._cut(reason)
        while not self._given:
            self._obey_next(waits=True)

    def _cut(self, reason: str | None) -> None:
        """Writes the round's fragment, or for a `reason` all weights, and tells the node."""
        node, now, began, worked = self._node, self._round, time.monotonic(), time.thread_time()
        assert now.order
        self._weights.check_thawed()
        if node.link or self._weights.is_sharded:
            self._watch.check_unshared(now.number, is_last=reason is not None)
            losses = self._losses.take()
            span = [now.order["frozen"], len(node.model())] if reason else now.order["cut"]
            finish = self._fragments.cut(span, node.model())
            now.copying += time.thread_time() - worked
            report = {"steps": now.taken, "seconds": max(began - now.began, 0), "copying": now.copying}
            report |= {"minibatch": self._watch.hash, "orthogonalized": self._orthogonalizer.parameters}
            report |= {reason: True} if reason else {}
            progress = self._progress(has_arrived=reason == "arrives")

            def keys() -> dict[str, Any]:
                if finish:
                    finish()
                return report | losses() | {"progress": progress}

            say = partial(node.say_later, "trained", keys) if finish else partial(node.say, "trained", **keys())
            self._pending_calls = [say]
        now.close()
        self._resume()

    def _progress(self, has_arrived: bool = False) -> dict[str, Any]:
        """A loop has no step left only when the member has arrived."""
        length = self._length
        left = 0 if has_arrived else length.left if length.left is None else max(length.left, 1)
        return {"phase": length.phase, "done": length.done, "left": left, "frozen": self._weights.frozen()}

    def _obey_next(self, waits: bool) -> bool:
        """Obeys the node's next order. Returns False if there is none."""
        began, order = time.monotonic() if waits else 0, self._node.hear(waits)
        if order is None:
            return False
        if waits:
            self._round.began += time.monotonic() - began
        if order["do"] == "train":
            self._merge(order)
        elif order["do"] == "ahead":
            self._round.ahead, self._round.is_stale = order["steps"], order.get("stands_still", True)
            self._round.waits = order.get("waits", True)
        else:
            self._take(order)
        return True

    def _merge(self, order: dict[str, Any]) -> None:
        now, numbers, began, worked = self._round, self._node.model(), time.monotonic(), time.thread_time()
        now.open(order)
        self.number, self.step = order["member"], order["step"] + now.taken
        self._node.group.spread(numbers[slice(*order["merge"])])
        self._brake.rate, self._orthogonalizer.is_wanted = order["rate"], order.get("orthogonalize", False)
        if order["reset"] or not self._orthogonalizer.is_wanted:
            self._orthogonalizer.forget()
        if order["reset"]:
            self._brake.reset()
            self._losses.window.clear()
        if now.number == 1 and order["step"] >= LATE_STEPS and self._node.link:
            print(f"note: the run is at step {order['step']}; {LATE_NOTE}", file=sys.stderr)
        if now.number == 1 and not self._weights.are_near(numbers):
            replace_copies(self._weights, numbers)
        self._weights.thaw(order["frozen"])
        parts = self._fragments.parts(order["merge"])
        self._pending_calls = [partial(self._fragments.merge, part, numbers, order["add"]) for part in parts]
        self._resume()
        torch.clear_autocast_cache()
        now.began += time.monotonic() - began
        now.copying += time.thread_time() - worked

    def _take(self, order: dict[str, Any]) -> None:
        """Loads the agreed model with which the node releases the script, or with which the run has ended."""
        self._given, self.step, self.is_finished = order, order["step"], order["do"] == "finish"
        self._round.ahead = 0
        self._weights.thaw(order.get("frozen", 0))
        self._node.group.spread(self._node.model(order["offset"]))
        self._pending_calls = [self._load]
        self._resume()

    def _load(self) -> None:
        assert self._given
        numbers = self._node.model(self._given["offset"])
        self._weights.read(numbers)
        self._orthogonalizer.forget()
        self._fragments.note_rounding(numbers)

    def _resume(self) -> None:
        while self._pending_calls:
            self._pending_calls[0]()
            del self._pending_calls[0]

    def _undo(self, steps: int) -> None:
        if steps and not self._undone:
            warn(
                f"the run has ended after {self.step} steps, and your script's further steps leave the model as it is. "
                "That is usual for a slow or late member. Otherwise, give the run a higher --max-steps, or none"
            )
        self._undone += steps
        self._load()

    def _report_undone(self) -> None:
        if self._undone > 1:
            warn(f"{self._undone} steps of your script came after the run's end, and have changed nothing")
        self._undone = 0

    def _is_testing(self, optimizer: torch.optim.Optimizer) -> bool:
        """Whether this step belongs to a search for the learning rate. The run gets none of those."""
        tested, self._tested = self._tested, 0 if self._given else self._range_test.note(optimizer)
        if self._tested and not tested:
            self._orthogonalizer.forget()
            self._looks.hide()
            self._looks.keep()
        elif tested and not self._tested:
            if self._looks.has_loaded:
                self._looks.hide()
                self._round.taken = max(self._round.taken - RANGE_STEPS, 0)
                self._length.begin_again()
            else:
                # The script keeps these steps, so they were a warm-up.
                self._looks.forget()
                self._round.taken += tested - RANGE_STEPS
                self._length.done += tested - RANGE_STEPS
        return self._tested > 0

    def _may_look(self) -> bool:
        """Without sharded weights, one rank may look while the others do not. So only the first one does."""
        is_in_step = self._counter.depth > 0 or bool(self._pending_calls)
        return not (self._given or is_in_step or self._tested) and bool(self._node.link or self._weights.is_sharded)

    def _fetch(self, is_asked: bool = False) -> torch.Tensor | None:
        """The numbers of the agreed model. A script that `is_asked` for them gets even a stale one."""
        if is_asked or not self._round.is_stale:
            order = self._node.ask_for_model(is_shared=is_asked or self._weights.is_sharded)
            if is_asked or not order.get("is_stale"):
                return self._node.model(order["offset"])
        self._looks.tell_once(
            "your script evaluates and saves its own weights while the agreed model lacks many of its steps"
        )
        return None


class Round:
    """A member's steps since its last cut."""

    def __init__(self) -> None:
        # The order to train, from its merge to its cut.
        self.order: dict[str, Any] | None = None
        # With an order, the member cuts after `due` steps. Without one, it waits after `ahead` steps.
        self.number, self.taken, self.due, self.ahead = 0, 0, 0, 0
        # The steps from the last cut to the end of the run.
        self.left = 0
        # Whether the node can release the script, and whether the agreed model lacks the steps since the last order.
        self.releases, self.is_stale = False, False
        # Whether a script that ends its loop waits for the next order.
        self.waits = True
        # When the steps began, if there had been no waits, and the CPU time in which weights were copied.
        self.began, self.copying = time.monotonic(), 0.0

    def open(self, order: dict[str, Any]) -> None:
        # Weights that replace the member's own undo its steps so far.
        due = order["steps"] + (0 if order["add"] else self.taken)
        self.order, self.number, self.due, self.left = order, self.number + 1, min(due, order["left"]), order["left"]
        self.releases, self.is_stale, self.waits = order["releases"], False, True

    def close(self) -> None:
        assert self.order
        self.left -= self.taken
        self.ahead = min(self.order["ahead"], self.left)
        self.order, self.taken, self.began, self.copying = None, 0, time.monotonic(), 0.0
