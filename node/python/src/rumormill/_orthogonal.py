"""Every few steps, a member replaces the sum of a matrix's steps by its orthogonalized form, as Muon does.

A few directions dominate that sum, and evening them out learns faster. On rows that come again and again, it learns
their noise instead. So it is done only if the training goes through its rows at most twice, unless the user forces it.

Only what an optimizer does counts as a step: the weights are subtracted before it, and added after it. So merges and
the script's own writes stay as they are.
"""

import math
import re
import sys
import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from ._device import Memory, Stopwatch, fast_type
from ._group import Group, is_first_rank
from ._privacy import is_private
from ._rows import Freshness
from ._weights import Weights

# A sum has this number of steps, or more if there is no time for it. With more than the maximum, it gains too little.
STEPS, STEPS_MAX = 6, 32
# A matrix that is about to be sent is corrected from this number of steps on.
STEPS_MIN = 3
# The part of the script's time that may be spent, and the part of that which early corrections may use up.
TIME_SHARE, EARLY_PART = 0.045, 0.8
# The part of a device's memory that may be taken, of what the script has left free.
MEMORY_SHARE = 0.25
# The Newton-Schulz iteration of Muon (Jordan et al. 2024), and the copies of a matrix that it needs.
COEFFICIENTS, ITERATIONS, COPIES = (3.4445, -4.775, 2.0315), 3, 6
# The new sum has at most this multiple of the old one's norm.
GROWTH_MAX = 2
# Narrower matrices, such as most adapters, gain nothing.
SIDE_MIN = 32
LAYERS = (nn.Linear, nn.modules.conv._ConvNd, nn.MultiheadAttention, nn.RNNBase, nn.RNNCellBase)
# Other optimizers precondition whole matrices themselves, or search along a line.
OPTIMIZERS = re.compile("(?!.*muon).*(adam|adagrad|adafactor|adadelta|rmsprop|sgd|lion|lamb)", re.IGNORECASE)


def orthogonalized(matrix: Tensor) -> Tensor:
    """About the nearest matrix with equal singular values, which are about 1."""
    x: Tensor = (matrix / (matrix.norm() + 1e-30)).to(fast_type(matrix))
    is_tall, (a, b, c) = x.shape[0] > x.shape[1], COEFFICIENTS
    x = x.T if is_tall else x
    for iteration in range(ITERATIONS):
        gram = x @ x.T
        if iteration == 0:
            # This bounds the singular values more tightly than the matrix's own norm, which saves an iteration.
            bound = gram.norm() + 1e-30
            x, gram = x / bound.sqrt(), gram / bound
        x = torch.addmm(x, torch.addmm(gram, gram, gram, beta=b, alpha=c), x, beta=a)
    return (x.T if is_tall else x).to(matrix.dtype)


@dataclass
class Matrix:
    """A parameter, and the sum of its last steps."""

    value: Tensor
    sum: Tensor
    steps: int = 0

    def correct(self) -> None:
        """Replaces the sum. Weights without a gradient take no part, so pruned ones stay zero."""
        if (gradient := self.value.grad) is not None and not gradient.is_sparse:
            is_still = (gradient == 0).flatten(1)
            old = self.sum.flatten(1).masked_fill(is_still, 0)
            new = orthogonalized(old).masked_fill_(is_still, 0)
            # It goes as far along the old sum as that did. With the same norm, a low learning rate would learn less.
            size = old.norm()
            along = torch.maximum((new * old).sum() / size, new.norm() / GROWTH_MAX)
            change = new.mul_(size / along).sub_(old).nan_to_num_(0, 0, 0)
            self.value.data.add_(change.reshape(self.sum.shape))
        self.forget()

    def forget(self) -> None:
        self.sum.zero_()
        self.steps = 0

    def has_moved(self) -> bool:
        """Whether the script has given the parameter another device, type or shape."""
        value, old = self.value, self.sum
        return value.device != old.device or value.dtype != old.dtype or value.shape != old.shape


class Orthogonalizer:
    """It begins after a few steps, when the script's optimizers, its rows and its need for memory are known.

    All ranks of a group follow the first one's clock and rows, so that their weights stay equal.
    """

    def __init__(self, weights: Weights, group: Group) -> None:
        self.weights, self.group = weights, group
        # Whether the user wants it even on rows that are not fresh.
        self.is_forced = False
        # Whether the node asks for it in this round, and the steps that were taken before its rows were watched.
        self.is_wanted, self.earlier_steps = False, 0
        # `None` while it collects the parameters of optimizers. Empty if it has ended, or waits for layers to thaw.
        self.matrices: list[Matrix] | None = None
        self.held, self.calls = set[int](), 0
        self.has_ended = False
        # The number of frozen parameters at the last cut.
        self.frozen = weights.frozen()
        # The matrices of the step that is under way.
        self.open: list[Matrix] = []
        self.rows: Freshness | None = None
        self.memory = Memory()
        self.began, self.stopwatch = time.monotonic(), Stopwatch()
        # What it does, for the user.
        self.state = "are not orthogonalized: that needs a run which allows it, and an optimizer like SGD or Adam"

    def before_step(self, optimizer: Any, ids: Collection[int], steps_left: int | None = None) -> None:
        """`ids` are those of the optimizer's parameters, and `steps_left` those of the script's loop."""
        if self.open:
            # An exception has ended the last step.
            self.forget()
        if self.rows:
            self.follow_rows(self.rows, steps_left)
        elif not self.is_wanted:
            self.earlier_steps += 1
        if not self.is_wanted or self.matrices == [] or not OPTIMIZERS.match(type(optimizer).__name__):
            return
        if self.matrices is None:
            self.prepare(ids)
        elif any(matrix.has_moved() for matrix in self.matrices):
            self.make_sums()
        if own := [matrix for matrix in self.matrices or () if id(matrix.value) in ids]:
            self.open = own
            with self.stopwatch.running(own[0].sum.device, ("subtract", id(own[0]))):
                for matrix in own:
                    matrix.sum.sub_(matrix.value.data)

    def follow_rows(self, rows: Freshness, steps_left: int | None) -> None:
        rows.count_step()
        if rows.is_due() and self.group.share(rows.are_too_few(steps_left)):
            self.stop("it goes through its rows more than twice, and would learn their noise", can_be_forced=True)

    def prepare(self, ids: Collection[int]) -> None:
        """Watches the first steps, and then begins if it may."""
        self.held.update(ids)
        self.calls += 1
        if self.calls == 1:
            self.state = "are not orthogonalized in their first steps"
            if not self.is_forced and is_private():
                return self.stop("that is not known to help with differential privacy", can_be_forced=True)
            if not self.is_forced:
                modules = [] if self.weights.is_compiled else list(self.weights.modules.values())
                self.rows = Freshness(modules, self.earlier_steps)
        if self.calls == STEPS // 2:
            self.memory.note_steady(self.values())
        if self.calls <= STEPS or (self.rows and not self.rows.has_watched_enough()):
            return
        if not self.values():
            self.matrices = []
            if not self.weights.frozen():
                self.close()
            self.state = "are not orthogonalized: the model has no wide hidden layer that could gain"
        elif self.rows and not self.group.share(self.rows.is_seen()):
            self.stop("rumormill cannot tell how often the script repeats its data", can_be_forced=True)
        elif self.make_sums():
            until = "because --orthogonalize is set" if self.is_forced else "unless it sees its data more than twice"
            self.tell(f"are orthogonalized as in Muon, {until}; --no-orthogonalize switches that off for a new run")

    def after_step(self) -> None:
        if not (own := self.open):
            return
        with self.stopwatch.running(own[0].sum.device, ("add", id(own[0]))):
            for matrix in own:
                matrix.sum.add_(matrix.value.data)
                matrix.steps += 1
        oldest = sorted(own, key=lambda matrix: -matrix.steps)
        # Matrices take turns, so no step stalls, and records keep their size.
        for matrix in oldest[: math.ceil(len(own) / STEPS)]:
            if matrix.steps >= STEPS and self.has_time():
                with self.stopwatch.running(matrix.sum.device, matrix.sum.shape):
                    matrix.correct()
        self.open = []
        if oldest[0].steps >= STEPS_MAX:
            self.stop("that would take more than 5 % of its time")

    def before_cut(self, places: Iterable[int]) -> None:
        """Corrects the matrices that are about to be sent, so that the others hear of that now."""
        self.follow_thawing()
        if not self.matrices:
            return
        ids = {id(self.weights.trained.get(self.weights.names[place])) for place in places}
        for matrix in self.matrices:
            is_due = id(matrix.value) in ids and matrix.steps >= STEPS_MIN and matrix.value.grad is not None
            if is_due and not self.open and not matrix.has_moved() and self.has_time(EARLY_PART):
                with self.stopwatch.running(matrix.sum.device, matrix.sum.shape):
                    matrix.correct()

    def follow_thawing(self) -> None:
        """If the script has unfrozen layers, watches a few steps again, and then chooses the matrices anew."""
        if self.has_ended or self.open:
            return
        before = self.frozen
        self.frozen = self.weights.frozen()
        if self.frozen < before and self.matrices is not None:
            # The first call has begun to watch the rows, and that goes on.
            self.matrices, self.calls = None, 1

    def has_time(self, part: float = 1) -> bool:
        return self.group.share(self.stopwatch.seconds < part * TIME_SHARE * (time.monotonic() - self.began))

    def forget(self) -> None:
        """Drops the sums, because the weights no longer have these steps."""
        for matrix in self.matrices or ():
            matrix.forget()
        self.open = []

    def values(self) -> list[Tensor]:
        return [value for value in hidden_matrices(self.weights) if id(value) in self.held]

    def make_sums(self) -> bool:
        """Returns whether the device has room for them."""
        self.matrices, values = [], self.values()
        if not self.group.all(has_room(values, self.memory)):
            self.stop("its device has too little free memory for that")
            return False
        with torch.inference_mode(False):
            self.matrices = [Matrix(value, torch.zeros_like(value.data)) for value in values]
        for value in values[:1]:
            # A library loads its kernels at their first use, which says nothing about the cost.
            orthogonalized(value.data.new_ones(SIDE_MIN, SIDE_MIN))
        return True

    def stop(self, reason: str, can_be_forced: bool = False) -> None:
        when = "no longer" if self.matrices else "not"
        is_news = bool(self.matrices or self.values())
        self.close()
        state = f"are {when} orthogonalized, because {reason}" + "; --orthogonalize forces it" * can_be_forced
        if is_news:
            self.tell(state)
        self.state = state

    def close(self) -> None:
        """Ends for good, and lets go of the model."""
        if self.rows:
            self.rows.close()
        self.matrices, self.open, self.rows = [], [], None
        self.has_ended = True

    def tell(self, state: str) -> None:
        if state != self.state and is_first_rank():
            print(f"note: your script's steps {state}", file=sys.stderr)
        self.state = state


def hidden_matrices(weights: Weights) -> list[Tensor]:
    """The trained matrices of all layers but embeddings and the last one. Steps in 16 bits are mostly rounding."""
    found: dict[int, Tensor] = {}
    others: set[int] = set()
    for module in weights.modules.values():
        # GPT-2 of Hugging Face has linear layers of its own.
        layers = [own for own in module.modules() if isinstance(own, LAYERS) or type(own).__name__ == "Conv1D"]
        found |= {id(value): value for layer in layers[:-1] for value in layer.parameters(recurse=False)}
        embeddings = [own for own in module.modules() if isinstance(own, nn.Embedding | nn.EmbeddingBag)]
        others |= {id(value) for layer in layers[-1:] + embeddings for value in layer.parameters(recurse=False)}
    return [
        value
        for value in found.values()
        if id(value) not in others and value.requires_grad and type(value) is nn.Parameter
        if value.dtype in (torch.float32, torch.float64)
        if value.dim() > 1 and len(value) >= SIDE_MIN and value.numel() >= SIDE_MIN * len(value)
    ]


def has_room(values: list[Tensor], memory: Memory) -> bool:
    """Whether each device can hold the sums of its matrices, and the copies of the largest one."""
    sizes: dict[torch.device, list[int]] = {}
    for value in values:
        sizes.setdefault(value.device, []).append(value.numel() * value.element_size())
    return all(sum(own) + COPIES * max(own) <= MEMORY_SHARE * memory.free(device) for device, own in sizes.items())
