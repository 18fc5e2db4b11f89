"""A script as a member of a run. It counts the steps of the optimizers, and obeys the node between two of them.

An order to train *merges* the last round's result into the weights. When the round has enough steps, the member *cuts*:
it writes a fragment of its weights for the node. It then trains on until the next order comes, or up to a limit.
"""

import math
import random
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

from ._fragments import Fragments
from ._link import Link
from ._observe import Minibatch, loss_of_caller
from ._weights import Weights, optimized


def is_grouped() -> bool:
    return bool(dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1)


def is_first_rank() -> bool:
    return not is_grouped() or dist.get_rank() == 0


class Member:
    """A member of a run.

    `number` is its number, from 0. `step` is the number of steps in the run, with those of the present round.
    `is_finished` tells whether the run has ended. From then on, steps leave the model as it is.
    """

    def __init__(
        self, weights: Weights, connection: socket.socket | None, explain: Callable[[], str | None] = lambda: None
    ) -> None:
        """Waits for the first round. In a `torchrun` group, the ranks without a connection follow the first one."""
        self.number, self.step, self.is_finished = 0, 0, False
        self._weights, self._fragments, self._is_grouped = weights, Fragments(weights), is_grouped()
        self._link = Link(connection, explain) if connection else None
        self._counter, self._optimizers = StepCounter(), set[int]()
        # The calls that an exchange has yet to make. They remain if Ctrl-C interrupts it.
        self._pending_calls: list[Callable[[], None]] = []
        # The orders that are heard, and not obeyed yet.
        self._orders: list[dict[str, Any]] = []
        self._round, self._watch, self._offset = Round(), Watch(weights), 0
        self._loss: torch.Tensor | float | None = None
        if self._link:
            self._link.say("model", protocol=3, **weights.describe())
            order = self._link.order()
            self._link.open(order["file"])
            weights.write(self._link.model())
            warn(order["fixed"] and weights.write_fixed(order["fixed"]))
            self._link.say("opened")
        self._hear(waits=True)
        self._forget_other_gradients()
        self._go_on()
        self._round.began, self._round.copying = time.monotonic(), 0.0
        own = f"{int(torch.randint(1 << 31, (), device='cpu'))} {self.number} {self.step}"
        random.seed(own)
        np.random.seed(random.getrandbits(32))
        torch.manual_seed(random.getrandbits(63))

    def log(self, loss: Any) -> None:
        """Names the training loss for page and `status`. A loop with a variable `loss` need not call this."""
        self._loss = loss.detach() if torch.is_tensor(loss) else loss

    @contextmanager
    def agreed(self) -> Iterator[None]:
        """Within this block, the model has the weights that all members agree on. Use it to evaluate or to save."""
        self._resume()
        if self.is_finished:
            yield
            return
        began, own = time.monotonic(), [value.to("cpu", copy=True) for value in self._weights.shared()]
        try:
            self._look()
            yield
        finally:
            self._round.began += time.monotonic() - began
            for value, kept in zip(self._weights.shared(), [] if self.is_finished else own, strict=False):
                value.copy_(kept)

    def before_step(self, optimizer: torch.optim.Optimizer) -> bool:
        """Returns whether the optimizer trains this member's model."""
        is_ours = any(id(value) in self._weights.ids for value in optimized(optimizer))
        (self._optimizers.add if is_ours else self._optimizers.discard)(id(optimizer))
        self._counter.is_stepping |= is_ours
        return is_ours

    def after_step(self, optimizer: torch.optim.Optimizer) -> None:
        if id(optimizer) not in self._optimizers:
            return
        self._resume()
        is_step = self._counter.counts(optimizer)
        if self.is_finished:
            return self._load()
        if not is_step:
            return
        self._watch.count_step()
        self._round.taken += 1
        self.step += 1
        self._go_on()

    def leave(self, wait_s: float | None = None) -> None:
        """Sends the last steps, and waits for the agreed model that has them."""
        if self._link:
            self._link.connection.settimeout(wait_s)
        self._resume()
        if self.is_finished:
            return self._load()
        while not self._round.order and not self.is_finished:
            self._obey_next(waits=True)
        if not self.is_finished:
            self._cut(last=True)
        while not self.is_finished:
            self._obey_next(waits=True)

    def sample(self) -> torch.Tensor:
        """Some of the weights."""
        return next(iter(self._weights.trained.values())).data.reshape(-1)[-16:].clone()

    def close(self) -> None:
        self._watch.minibatch.close()
        if self._link:
            self._link.close()

    def _go_on(self) -> None:
        """Merges and cuts what is due. Returns when the script may take a step."""
        now = self._round
        while not self.is_finished:
            if now.order and now.taken >= now.due:
                self._cut(last=False)
            elif now.order and self._is_grouped and not self._orders:
                # Within a round, the node says nothing but that the run has ended.
                return
            elif not self._obey_next(waits=not now.order and now.taken >= now.ahead):
                return

    def _cut(self, last: bool) -> None:
        """Writes the round's fragment, or after the last step all weights, and tells the node."""
        link, now, began, worked = self._link, self._round, time.monotonic(), time.thread_time()
        assert now.order
        if link:
            self._watch.check_fixed(now.number)
            seen = self._loss if self._loss is not None else loss_of_caller()
            loss = seen.detach().clone() if torch.is_tensor(seen) else seen
            finish = self._fragments.cut([0, len(link.model())] if last else now.order["cut"], link.model())
            now.copying += time.thread_time() - worked
            report = {"steps": now.taken, "seconds": max(began - now.began, 0), "copying": now.copying, "last": last}
            report["minibatch"] = self._watch.hash

            def keys() -> dict[str, Any]:
                if finish:
                    finish()
                value = math.nan if loss is None else float(loss)
                return report | {"loss": value if math.isfinite(value) else None}

            say = partial(link.say_later, "trained", keys) if finish else partial(link.say, "trained", **keys())
            self._pending_calls = [say]
        now.close()
        self._resume()

    def _look(self) -> None:
        """Loads the agreed model. Other orders that come meanwhile are obeyed after the next step."""
        if self._link:
            self._link.say("agreed")
        heard = len(self._orders)
        while not any(order["do"] in ("read", "finish") for order in self._orders[heard:]):
            self._hear(waits=True)
        self._show(self._orders.pop())

    def _obey_next(self, waits: bool) -> bool:
        """Obeys the node's next order. Returns False if there is none."""
        if not self._orders and not self._hear(waits):
            return False
        order = self._orders.pop(0)
        if order["do"] == "train":
            self._merge(order)
        elif order["do"] == "ahead":
            self._round.ahead = order["steps"]
        elif order["do"] == "finish":
            self._show(order)
        return True

    def _hear(self, waits: bool) -> bool:
        """Takes an order, if one is here or the member `waits`. The ranks of a group hear it after the same step."""
        began, link = time.monotonic(), self._link
        orders: list[Any] = [link.order() if link and (waits or link.has_order()) else None]
        if self._is_grouped:
            dist.broadcast_object_list(orders)
        self._orders += filter(None, orders)
        if waits:
            self._round.began += time.monotonic() - began
        return orders[0] is not None

    def _merge(self, order: dict[str, Any]) -> None:
        link, now, began, worked = self._link, self._round, time.monotonic(), time.thread_time()
        now.open(order)
        self.number, self.step = order["member"], order["step"] + now.taken
        parts = list(self._fragments.parts(order["merge"]))
        if link:
            self._pending_calls = [partial(self._fragments.merge, part, link.model(), order["add"]) for part in parts]
        self._pending_calls += [partial(self._spread, [part.tensor for part in parts])]
        self._resume()
        now.began += time.monotonic() - began
        now.copying += time.thread_time() - worked

    def _show(self, order: dict[str, Any]) -> None:
        """Loads the agreed model that comes with an order."""
        self._offset, self.step = order["offset"], order.get("step", self.step)
        self.is_finished = order["do"] == "finish"
        self._pending_calls = [self._load]
        self._resume()

    def _resume(self) -> None:
        while self._pending_calls:
            self._pending_calls[0]()
            del self._pending_calls[0]

    def _forget_other_gradients(self) -> None:
        """The first step would apply a gradient that was computed at the script's own first weights."""
        offset = self._orders[0].get("offset", 0)
        is_near = [self._link is None or self._weights.are_near(self._link.model(offset))]
        if self._is_grouped:
            dist.broadcast_object_list(is_near)
        for value in [] if is_near[0] else self._weights.trained.values():
            if value.grad is not None:
                value.grad.zero_()

    def _load(self) -> None:
        if self._link:
            self._weights.read(self._link.model(self._offset))
        self._spread(self._weights.shared())

    def _spread(self, changed: list[torch.Tensor]) -> None:
        """Gives changed tensors to the other ranks of a group, and to autocast."""
        for value in changed if self._is_grouped else []:
            dense = value.contiguous()
            dist.broadcast(dense, 0)
            value.copy_(dense)
        torch.clear_autocast_cache()


class Round:
    """A member's steps since its last cut."""

    def __init__(self) -> None:
        # The order to train, from its merge to its cut.
        self.order: dict[str, Any] | None = None
        # With an order, the member cuts after `due` steps. Without one, it waits after `ahead` steps.
        self.number, self.taken, self.due, self.ahead = 0, 0, 0, 0
        # When the steps began, if there had been no waits, and the CPU time in which weights were copied.
        self.began, self.copying = time.monotonic(), 0.0

    def open(self, order: dict[str, Any]) -> None:
        # Weights that replace the member's own undo its steps so far.
        due = order["steps"] + (0 if order["add"] else self.taken)
        self.order, self.number, self.due = order, self.number + 1, min(due, order["left"])

    def close(self) -> None:
        assert self.order
        self.ahead = min(self.order["ahead"], self.order["left"] - self.taken)
        self.order, self.taken, self.began, self.copying = None, 0, time.monotonic(), 0.0


class Watch:
    """Looks for a script's mistakes, less and less often."""

    def __init__(self, weights: Weights) -> None:
        self.weights, self.minibatch, self.steps, self.has_warned = weights, Minibatch(), 0, False
        # The hash of the last minibatch that was watched. All members watch those of the same steps.
        self.hash = 0

    def count_step(self) -> None:
        self.minibatch.close()
        self.hash, self.steps = self.minibatch.hash or self.hash, self.steps + 1
        if is_watched(self.steps):
            self.minibatch = Minibatch(list(self.weights.modules.values()))

    def check_fixed(self, rounds: int) -> None:
        if is_watched(rounds) and not self.has_warned:
            self.has_warned = warn(self.weights.unshared_change())


def is_watched(number: int) -> bool:
    return number > 1 and number.bit_count() == 1


class StepCounter:
    """Counts the calls of the first optimizer. Another one takes its place if that is called twice in between."""

    def __init__(self) -> None:
        self.is_stepping = False
        self.leader: int | None = None
        self.others: set[int] = set()

    def counts(self, optimizer: torch.optim.Optimizer) -> bool:
        """Whether the call that ends now is a step. Of calls within each other, only the innermost one can be."""
        was_stepping, self.is_stepping = self.is_stepping, False
        if not was_stepping:
            return False
        if self.leader not in (None, id(optimizer)) and id(optimizer) not in self.others:
            self.others.add(id(optimizer))
            return False
        self.leader, self.others = id(optimizer), set()
        return True


def warn(note: str | None) -> bool:
    if note:
        print(f"warning: {note}", file=sys.stderr)
    return bool(note)
