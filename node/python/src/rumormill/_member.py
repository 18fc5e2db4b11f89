"""A script as a member of a run. It counts the steps of the optimizers, and exchanges weights after each round."""

import math
import random
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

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
        self._weights, self._is_grouped = weights, is_grouped()
        self._link = Link(connection, explain) if connection else None
        self._counter, self._optimizers = StepCounter(), set[int]()
        # The calls that an exchange has yet to make. They remain if Ctrl-C interrupts it.
        self._pending_calls: list[Callable[[], None]] = []
        self._order: dict[str, Any] = {}
        self._rounds, self._taken, self._due, self._began = 0, 0, 0, 0.0
        self._offset, self._minibatch, self._has_warned = 0, Minibatch(), False
        self._loss: torch.Tensor | float | None = None
        if self._link:
            self._link.say("model", protocol=2, **weights.describe())
            order = self._link.order()
            self._link.open(order["file"])
            weights.write(self._link.model())
            warn(order["fixed"] and weights.write_fixed(order["fixed"]))
        self._ask("opened")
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
            self._ask("agreed")
            yield
        finally:
            self._began += time.monotonic() - began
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
        self._minibatch.close()
        self._taken += 1
        self.step += 1
        if self._taken == self._due:
            self._exchange(last=False)
        else:
            self._notice_end()

    def leave(self, wait_s: float | None = None) -> None:
        """Sends the last steps, and waits for the agreed model that has them."""
        if self._link:
            self._link.connection.settimeout(wait_s)
        self._resume()
        if self.is_finished:
            self._load()
        elif self._taken:
            self._exchange(last=True)
        else:
            self._ask("agreed")
            self._notice_end()
        self.is_finished = True

    def sample(self) -> torch.Tensor:
        """Some of the weights."""
        return next(iter(self._weights.trained.values())).data.reshape(-1)[-16:].clone()

    def close(self) -> None:
        self._minibatch.close()
        if self._link:
            self._link.close()

    def _exchange(self, last: bool) -> None:
        seen = self._loss if self._loss is not None else loss_of_caller()
        # On a GPU, this also waits for the steps.
        loss = math.nan if seen is None else float(seen.detach() if torch.is_tensor(seen) else seen)
        report: dict[str, Any] = {
            "steps": 0,
            "seconds": time.monotonic() - self._began,
            "minibatch": self._minibatch.hash,
            "last": last,
        }
        if self._link and self._is_watched() and not self._has_warned:
            self._has_warned = warn(self._weights.unshared_change())
        # If writing is interrupted, the file is of no use. The round then has no steps.
        self._pending_calls = self._question("trained", report)
        if self._link:
            self._weights.write_pseudo_gradient(self._link.model())
        report |= {"steps": self._taken, "loss": loss if math.isfinite(loss) else None}
        self._resume()

    def _question(self, what: str, keys: dict[str, Any]) -> list[Callable[[], None]]:
        return [lambda: self._link.say(what, **keys) if self._link else None, self._hear, self._obey]

    def _ask(self, what: str) -> None:
        self._pending_calls = self._question(what, {})
        self._resume()

    def _notice_end(self) -> None:
        """The node says nothing unasked, except that the run has ended."""
        if self._link and not self._is_grouped and not self.is_finished and self._link.has_order():
            self._pending_calls = [self._hear, self._obey]
            self._resume()

    def _resume(self) -> None:
        while self._pending_calls:
            self._pending_calls[0]()
            del self._pending_calls[0]

    def _is_watched(self) -> bool:
        """Whether this round looks for the script's mistakes. Fewer and fewer do."""
        return self._rounds > 1 and self._rounds.bit_count() == 1

    def _hear(self) -> None:
        orders: list[Any] = [self._link and self._link.order()]
        if self._is_grouped:
            dist.broadcast_object_list(orders)
        self._order = orders[0]

    def _obey(self) -> None:
        """Loads the weights that come with the node's last order."""
        order = self._order
        self._offset, self.step = order.get("offset", 0), order.get("step", self.step)
        self.number, self.is_finished = order.get("member", self.number), order["do"] == "finish"
        if self._rounds == 0:
            self._forget_other_gradients()
        self._load()
        if order["do"] == "train":
            self._rounds, self._taken, self._due = self._rounds + 1, 0, order["steps"]
            self._minibatch.close()
            self._minibatch = Minibatch(list(self._weights.modules.values()) if self._is_watched() else [])
            self._began = time.monotonic()

    def _forget_other_gradients(self) -> None:
        """The first step would apply a gradient that was computed at the script's own first weights."""
        is_near = [self._link is None or self._weights.are_near(self._link.model(self._offset))]
        if self._is_grouped:
            dist.broadcast_object_list(is_near)
        for value in [] if is_near[0] else self._weights.trained.values():
            if value.grad is not None:
                value.grad.zero_()

    def _load(self) -> None:
        if self._link:
            self._weights.read(self._link.model(self._offset))
        for value in self._weights.shared() if self._is_grouped else []:
            dense = value.contiguous()
            dist.broadcast(dense, 0)
            value.copy_(dense)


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
