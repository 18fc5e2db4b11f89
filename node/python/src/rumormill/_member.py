"""A script as a member of a run. It counts the steps of the optimizers, and obeys the node between two of them.

An order to train *merges* the last round's result into the weights. When the round has enough steps, the member *cuts*:
it writes a fragment of its weights for the node. It then trains on until the next order comes, or up to a limit.
After the last step of its loop, it *arrives*: it waits until the node *releases* it with the agreed model.
If that would take long, or the run lacks many of its steps, it keeps its own weights instead.

The member keeps no time limit. It says when it is blocked, and the node's supervisor ends a wait that lasts too long.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

import torch

from . import _notes as notes
from ._backup import Backup
from ._columns import Columns
from ._copies import replace_copies
from ._fragments import Fragments, Part
from ._group import Group
from ._held_out import HeldOut
from ._length import Length
from ._link import Alone, Channel, Link
from ._looks import Looks
from ._orthogonal import Orthogonalizer
from ._rate_search import RateSearch
from ._recovery import WINDOW, Brake, Losses
from ._round import Round
from ._steps import StepCounter
from ._watch import Seeds, Watch
from ._weights import Weights
from ._writes import Writes

# A report has room for this number of steps.
STEPS_MAX = 65535
# From this step on, the agreed model is probed. Probes are at least this number of steps apart, and grow rarer.
PROBED_FROM, PROBED_APART, PROBES_PER_DOUBLING = 100, 25, 10
# The bytes that a node needs for each parameter, as in `session.rs`.
NODE_BYTES = 18


class Facts(NamedTuple):
    """What `rumormill doctor` reports."""

    length: int | None
    sees_loss: bool
    host_bytes: int
    device_bytes: int
    orthogonalizing: str


class Member:
    """A member of a run. `_trainings.Run` is what the script sees of it."""

    def __init__(
        self,
        weights: Weights,
        writes: Writes,
        link: Link | None,
        group: Group,
        evaluations: HeldOut,
        is_within_loop: bool = False,
        skipped: int = 0,
    ) -> None:
        """Waits for the first round. In a `torchrun` group, the ranks without a link follow the first one.

        It raises `Alone` if there is no run for this training.
        """
        self.number, self.step, self.is_finished = 0, 0, False
        # Whether the run cannot hold its weights, so that the script must go on alone.
        self.is_dismissed = False
        self._node, self._weights, self._writes = Channel(link, group), weights, writes
        self._length = Length(is_within_loop, weights.optimizer_steps())
        self._node.open(weights, skipped, self._length.resumed_at)
        first = self._node.hear(waits=True)
        if not first or first["do"] == "alone":
            raise Alone
        self._fragments, self._watch = Fragments(weights), Watch(weights)
        self._counter = StepCounter(weights)
        self._looks = Looks(weights, self._fetch, self._may_look, writes, group)
        # The calls that an exchange has yet to make. They remain if Ctrl-C interrupts it.
        self._pending_calls: list[Callable[[], None]] = []
        self._round = Round()
        self._losses, self._brake = Losses(evaluations), Brake()
        self._orthogonalizer = Orthogonalizer(weights, self._node.group)
        self._columns = Columns(weights)
        # The order that has brought an agreed model, as long as no step has counted since.
        self._given: dict[str, Any] | None = None
        self._search = RateSearch(weights, writes, self._length, self._before_search)
        self._undone = notes.StepsAfterEnd()
        # A hash of the weights that were given, and what the script has held at its end.
        self._given_hash, self._loads = "", True
        self._farewell: dict[str, Any] | None = None
        # The last step that began at the agreed model, and whether the present one does.
        self._probed_at, self._is_at_agreed = 0, False
        self._backup = Backup(weights, link is not None, self._looks.hide, self._has_own_choice)
        # Whether its first round keeps weights that are ahead of the run.
        self._may_lead = False
        self._obey(first)
        if first["do"] == "start":
            self._obey_next(waits=True)
        weights.note_start()
        if link:
            notes.tell_of_given_seeds()
        self._seeds = Seeds.take_over(self.number, self.step, group)
        if link:
            notes.warn_at_start()
        self._orthogonalizer.earlier_steps = group.share(max(self.step, self._length.resumed_at))
        self._go_on()
        writes.begin()
        self._round.began, self._round.copying = time.monotonic(), 0.0
        self.waited_at_start_s = link.waited_s if link else 0.0

    @property
    def has_arrived(self) -> bool:
        """Whether its last step has ended a loop."""
        return self._length.left == 0

    @property
    def is_testing(self) -> bool:
        """Whether a search for the learning rate is under way. It is a part of the training that follows it."""
        return self._search.is_under_way

    def log(self, loss: Any, held_out: Any) -> None:
        self._losses.log(loss, held_out)

    @contextmanager
    def agreed(self) -> Iterator[None]:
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
        if self._counter.depth == 1 and not self._search.follow(optimizer, self._round, may_begin=not self._given):
            self._is_at_agreed = self._looks.shown is not None and not self._writes.is_counted()
            self._looks.hide()
            if self._writes.is_load():
                self._orthogonalizer.forget()
            self._columns.before_step()
            self._orthogonalizer.before_step(optimizer, self._counter.known[optimizer].ids, self._length.left)
        self._brake.before_step(optimizer, is_outermost=self._counter.depth == 1)
        return True

    def after_step(self, optimizer: torch.optim.Optimizer, loss: Any = None) -> None:
        """`loss` is what the step's closure has returned."""
        if (steps := self._counter.leave(optimizer)) is None:
            return
        self._brake.after_step()
        self._orthogonalizer.after_step()
        try:
            if not self.is_testing:
                self._count(steps, loss)
        finally:
            self._writes.note()

    def _count(self, steps: int, loss: Any) -> None:
        self._resume()
        if self._given and (self.is_finished or not steps):
            self._undone.add(steps, self.step)
            return self._load()
        if not steps:
            # With several optimizers, one's loss may be another's gain.
            self._losses.is_meaningful = False
            return
        now, length = self._round, self._length
        self._watch.count_step()
        self._losses.evaluations.tell()
        length.count(steps, self._counter.is_new)
        self._backup.note_steps(steps, is_last=length.left == 0)
        now.taken, self.step, self._looks.lines.step = now.taken + steps, self.step + steps, self._watch.steps
        is_near_end = length.left is not None and length.left < WINDOW
        if self._is_at_agreed and not self._losses.is_logged:
            self._probed_at = self._watch.steps
            self._losses.note_agreed(loss)
        elif now.taken > now.due - WINDOW or is_near_end or self._losses.restored is not None:
            self._losses.note_step(loss)
        if self._given:
            self._given = None
            self._node.say("progress", **self._progress())
        arrives = self._node.group.share(length.left == 0) and now.releases
        if not arrives or now.taken >= now.left:
            self._go_on()
        if arrives:
            self._end_round("arrives")
        else:
            self._probe()

    def _probe(self) -> None:
        """Now and then, the next step takes its loss at the agreed model. The node compares that with the others."""
        steps, losses = self._watch.steps, self._losses
        is_due = steps >= max(PROBED_FROM, self._probed_at + max(PROBED_APART, steps // PROBES_PER_DOUBLING))
        is_plain = losses.is_watched and losses.is_meaningful and losses.has_any and not losses.is_logged
        if is_due and is_plain and self._node.group.ranks is None and self._may_look():
            self._probed_at = steps
            self._looks.show(partial(self._fetch, is_quiet=True))

    def leave(self) -> None:
        """Sends the last steps, and waits for the agreed model with them. Weights that the script has written stay."""
        self._resume()
        self._undone.report()
        keeps = not self._weights.trained or self._node.group.share(self._has_own_choice())
        if keeps:
            self.note_end()
            self._looks.forget()
            # They are no steps, so they are not sent.
            if not self._given:
                return
        self._looks.hide()
        self._loads = not keeps
        if self.is_finished:
            self._load()
        else:
            self._node.begin_exit()
            self._finish()

    def _has_own_choice(self) -> bool:
        """Whether the script has put other weights into its model since its last step, such as its best ones."""
        return self._writes.has_any() if self._given else self._writes.is_replacement()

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
        is_written = self._weights.digest() != self._given_hash if self._given else self._has_own_choice()
        if is_written or (self._writes.pruning.is_known and self._writes.pruning.has_zeros()):
            return "loaded"
        if self._given and not self._is_on_its_own():
            return "last" if self.is_finished or self._given["is_common"] else "agreed"
        return "own" if self._looks.shown is None else "agreed"

    def note_end(self) -> None:
        """Notes the weights with which the script has ended."""
        self._farewell = self._farewell or {"weights": self.holds(), "hash": self._weights.digest()}

    def drop_model(self) -> None:
        """Lets go of all that keeps the model's tensors alive. Steps that are not sent yet stay in a copy."""
        self._resume()
        self.note_end()
        has_steps = not self._given and self._node.group.ranks is None and not self._has_own_choice()
        if has_steps:
            self._looks.hide()
        self._looks.forget()
        self._watch.minibatch.close()
        self._orthogonalizer.close()
        if not has_steps:
            self._backup.before_dropping()
        self._weights.drop(keeps_copy=has_steps)
        if has_steps:
            self._writes.begin()

    def close(self, has_next: bool = False, has_others: bool = False) -> None:
        """Leaves the run, maybe for the next training. The script `has_others` if it has trained some models alone."""
        self._undone.report()
        if has_next or self.is_dismissed:
            self._farewell = {"weights": "alone" if self.is_dismissed else "own"}
        self.note_end()
        if not has_next:
            self._backup.at_end()
        self._backup.forget()
        self._node.say("farewell", **self._farewell or {}, next=has_next, has_others=has_others)
        self.abandon()

    def abandon(self) -> None:
        self._backup.at_end()
        self._looks.stop()
        self._watch.minibatch.close()
        self._orthogonalizer.close()
        self._node.close()

    def facts(self) -> Facts:
        weights, left = self._weights, self._length.left
        sums = sum(own.sum.numel() * own.sum.element_size() for own in self._orthogonalizer.matrices or ())
        host_bytes = NODE_BYTES * weights.starts[-1] + weights.host_bytes()
        length = None if left is None else self._length.done + left
        return Facts(length, self._losses.has_any, host_bytes, sums, self._orthogonalizer.state)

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
        node, now = self._node, self._round
        assert now.order
        if reason is None:
            self._orthogonalizer.before_cut(self._fragments.places(now.order["cut"]))
        began, worked = time.monotonic(), time.thread_time()
        self._weights.check_thawed()
        if node.link or self._weights.is_sharded:
            is_last = reason is not None or (now.is_limited and now.taken >= now.left)
            self._watch.check_unshared(now.number, is_last)
            losses = self._losses.take()
            span = [now.order["frozen"], len(node.model())] if reason else now.order["cut"]
            finish = self._fragments.cut(span, node.model())
            now.copying += time.thread_time() - worked
            steps = min(now.taken, STEPS_MAX)
            report = {"steps": steps, "seconds": now.seconds(steps, began), "copying": now.copying}
            report |= {"minibatch": self._watch.hash} | self._columns.take()
            report |= {"seeds": self._seeds} | ({reason: True} if reason else {})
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
        return {"phase": length.phase, "done": length.position, "left": left, "frozen": self._weights.frozen()}

    def _obey_next(self, waits: bool) -> bool:
        """Obeys the node's next order. Returns False if there is none."""
        now = self._round
        need = "end" if now.is_limited and now.taken >= now.left else "round"
        began, order = time.monotonic() if waits else 0, self._node.hear(waits, need if waits else None)
        if order is None:
            return False
        if waits:
            self._round.began += time.monotonic() - began
        self._obey(order)
        return True

    def _obey(self, order: dict[str, Any]) -> None:
        if order["do"] == "train":
            self._merge(order)
        elif order["do"] == "start":
            self._start(order)
        elif order["do"] == "ahead":
            self._round.go_ahead(order)
            if self._round.is_stale:
                self._backup.note_standstill()
        else:
            self._take(order)

    def _start(self, order: dict[str, Any]) -> None:
        """Takes the weights with which the script begins. They may be ahead of the run, and the run may be away."""
        backup, is_ahead = self._backup, order["backlog"] > 0
        self.number, self.step, backup.prefix = order["member"], order["step"], order["backups"]
        if not is_ahead:
            # Its own checkpoint is not known to continue the run, but it may have steps that the run lacks.
            own_steps = self._length.resumed_at or self._weights.optimizer_steps()
            backup.note_checkpoint(own_steps - order["counted"])
        if order["offset"] is not None:
            numbers = self._node.model(order["offset"])
            self._node.group.spread(numbers)
            self._give_up_first_weights(numbers, is_told=not is_ahead)
            self._weights.thaw(order["frozen"])
            for part in self._fragments.parts([0, len(numbers)]):
                self._fragments.merge(part, numbers, adds=False)
            torch.clear_autocast_cache()
        if is_ahead or order["offset"] is not None:
            self._may_lead = order["may_lead"]
            backup.note_start(order["step"], order["backlog"])

    def _give_up_first_weights(self, numbers: torch.Tensor, is_told: bool = True) -> None:
        """These numbers are about to replace the weights with which the script has started."""
        if self._weights.are_near(numbers):
            self._backup.unsent = 0
            return
        self._backup.before_replacing()
        replace_copies(self._weights, numbers)
        if self._node.link and is_told:
            notes.note("your script goes on from the run's weights, instead of its own")

    def _keep_lead(self, order: dict[str, Any]) -> dict[str, Any]:
        """Takes the merge out of the first round's order if the weights are ahead. Their lead counts as steps."""
        lead, may_lead, self._may_lead = self._backup.step - order["step"], self._may_lead, False
        if not may_lead or lead <= 0:
            return order
        self._round.untimed, self._round.taken = lead - self._round.taken, lead
        return order | {"merge": [0, 0], "leads": True}

    def _merge(self, order: dict[str, Any]) -> None:
        now, numbers, began, worked = self._round, self._node.model(), time.monotonic(), time.thread_time()
        order = self._keep_lead(order)
        replaces = not order["add"] and "leads" not in order
        if replaces and now.is_stale:
            # The steps that it has taken alone are undone.
            now.taken, now.began = 0, began
        now.open(order)
        self.number, self.step = order["member"], order["step"] + now.taken
        self._node.group.spread(numbers[slice(*order["merge"])])
        self._brake.rate, self._orthogonalizer.is_wanted = order["rate"], order.get("orthogonalize", False)
        self._orthogonalizer.is_forced |= order.get("is_forced", False)
        if order["reset"] or not self._orthogonalizer.is_wanted:
            self._orthogonalizer.forget()
        if order["reset"]:
            self._brake.reset()
            self._losses.roll_back()
        is_resumed = self._length.resumed_at > 0 or "leads" in order
        if now.number == 1 and self._node.link and not is_resumed:
            notes.tell_if_late(order["step"])
        if replaces and now.number == 1:
            self._give_up_first_weights(numbers)
        elif (replaces and not order["reset"]) or order.get("drops"):
            self._backup.before_replacing()
        self._backup.before_merging(order)
        self._backup.note_order(order, 0 if replaces else now.taken)
        self._weights.thaw(order["frozen"])
        self._fragments.settle()
        self._writes.pruning.notice(may_wait=False)
        parts = self._fragments.parts(order["merge"])
        self._pending_calls = [partial(self._merge_part, part, numbers, order["add"]) for part in parts]
        self._resume()
        torch.clear_autocast_cache()
        now.began += time.monotonic() - began
        now.copying += time.thread_time() - worked

    def _merge_part(self, part: Part, numbers: torch.Tensor, adds: bool) -> None:
        with self._writes.pruning.kept([part.tensor] if part.place < len(self._weights.trained) else []):
            self._fragments.merge(part, numbers, adds)

    def _take(self, order: dict[str, Any]) -> None:
        """Loads the agreed model with which the node releases the script, or with which the run has ended."""
        if order.get("keeps"):
            self._looks.hide()
            self._weights.write(self._node.model(order["offset"]))
            order, self.is_dismissed = order | {"step": self.step}, order.get("goes_on", False)
        else:
            self._note_unsent(order)
        if order["do"] == "finish" and self._node.link and not self._weights.is_dropped:
            # A slow member has had no last cut.
            self._watch.check_unshared(self._round.number, is_last=True)
        if order["do"] == "finish" and self._node.link and not order.get("is_own"):
            notes.tell_if_cut_short(self._length, order["step"])
        self._given, self.step, self.is_finished = order, order["step"], order["do"] == "finish"
        self._round.ahead = 0
        self._weights.thaw(order.get("frozen", 0))
        self._node.group.spread(self._node.model(order["offset"]))
        self._pending_calls = [self._load, self._note_given]
        self._resume()

    def _note_unsent(self, order: dict[str, Any]) -> None:
        """Notes what the run lacks when it gives its model. That may be older than the script's weights."""
        if self._round.number > 0:
            self._backup.note_order(order, self._round.taken)
        if not order.get("is_own"):
            self._backup.before_replacing()
            self._backup.before_merging(order)

    def _note_given(self) -> None:
        if self._loads:
            self._given_hash = self._weights.digest()

    def _load(self) -> None:
        assert self._given
        if not self._loads:
            return
        numbers = self._node.model(self._given["offset"])
        with self._writes.pruning.kept():
            self._weights.read(numbers)
        self._orthogonalizer.forget()
        self._fragments.note_rounding(numbers)
        self._writes.note_own()

    def _resume(self) -> None:
        while self._pending_calls:
            self._pending_calls[0]()
            del self._pending_calls[0]

    def _before_search(self) -> None:
        self._orthogonalizer.forget()
        self._looks.hide()

    def _may_look(self) -> bool:
        """Without sharded weights, one rank may look while the others do not. So only the first one does."""
        is_in_step = self._counter.depth > 0 or bool(self._pending_calls)
        return not (self._given or is_in_step or self.is_testing) and bool(self._node.link or self._weights.is_sharded)

    def _fetch(self, is_asked: bool = False, is_quiet: bool = False) -> torch.Tensor | None:
        """The numbers of the agreed model. A script that `is_asked` for them gets even a stale one."""
        if is_asked or not self._round.is_stale:
            order = self._node.ask_for_model(is_shared=is_asked or self._weights.is_sharded)
            if not order.get("keeps") and (is_asked or not order.get("is_stale")):
                return self._node.model(order["offset"])
        if not is_quiet:
            self._looks.tell_once(
                "your script evaluates and saves its own weights while the agreed model lacks many of its steps"
            )
        return None
