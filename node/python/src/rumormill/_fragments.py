"""Moves a range of a model's numbers between the script's tensors and the file that it shares with its node.

With CUDA, the copies are asynchronous and pass through pinned memory. So the script does not wait for its GPU.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import torch

from ._tensors import assign, download, is_sharded, whole
from ._weights import Weights

# These types round the weights that the node computes.
ROUNDING = (torch.float16, torch.bfloat16)


class Part(NamedTuple):
    """The numbers of one tensor that lie in a range."""

    place: int
    tensor: torch.Tensor
    within: slice
    in_file: slice
    # Whether it is all of a tensor that is not sharded. Then it keeps its shape, and needs no copy in any layout.
    is_whole: bool

    def values(self) -> torch.Tensor:
        """A copy, unless it is a view."""
        return self.tensor if self.is_whole else whole(self.tensor).reshape(-1)[self.within]

    def shaped(self, numbers: torch.Tensor) -> torch.Tensor:
        """A view of as many numbers in the shape of the values."""
        return numbers.view_as(self.tensor) if self.is_whole and self.tensor.dim() != 1 else numbers

    def is_view(self) -> bool:
        return self.is_whole or (self.tensor.is_contiguous() and not is_sharded(self.tensor))

    def set(self, values: torch.Tensor) -> None:
        if self.is_view():
            self.values().copy_(values)
        else:
            flat = whole(self.tensor).reshape(-1)
            flat[self.within].copy_(values)
            assign(self.tensor, flat.view(self.tensor.shape))


class Fragments:
    def __init__(self, weights: Weights) -> None:
        self.weights, self.starts = weights, weights.starts
        self.trained = len(weights.trained)
        # What rounding has taken from each tensor. It is no step, so the node gets it back.
        self.rounded: dict[int, torch.Tensor] = {}
        # The parts of that which a device still copies: each with its place, its numbers and the end of its copy.
        self.owed: list[tuple[torch.Tensor, torch.Tensor, torch.cuda.Event]] = []

    def places(self, span: Sequence[int]) -> range:
        """The places of the tensors that have numbers in a range."""
        return range(bisect_right(self.starts, span[0]) - 1, bisect_right(self.starts, span[1] - 1))

    def parts(self, span: Sequence[int]) -> Iterator[Part]:
        first, end = span
        places = self.places(span)
        for place, tensor in zip(places, self.weights.shared(places), strict=True):
            start, stop = self.starts[place], self.starts[place + 1]
            low, high = max(first, start), min(end, stop)
            is_whole = high - low == stop - start and not is_sharded(tensor)
            yield Part(place, tensor, slice(low - start, high - start), slice(low, high), is_whole)

    def merge(self, part: Part, file: torch.Tensor, adds: bool) -> None:
        """Adds the file's numbers to a part, or replaces it."""
        numbers, tensor = part.shaped(file[part.in_file]), part.tensor
        is_rounded = part.place < self.trained and tensor.dtype in ROUNDING
        if not adds:
            part.set(numbers.to(tensor.dtype) if is_rounded else numbers)
            if is_rounded:
                self.rounding(part).copy_(numbers - numbers.to(tensor.dtype))
            return
        change = upload(numbers, tensor)
        if part.place >= self.trained:
            return part.set(shifted_buffer(part.values(), change))
        if is_rounded:
            self.add_rounded(part, change)
        elif part.is_view():
            part.values().add_(change)
        else:
            part.set(part.values() + change)

    def rounding(self, part: Part) -> torch.Tensor:
        if part.place not in self.rounded:
            self.rounded[part.place] = torch.zeros(part.tensor.numel(), dtype=torch.bfloat16, device="cpu")
        return part.shaped(self.rounded[part.place][part.within])

    def add_rounded(self, part: Part, change: torch.Tensor) -> None:
        rounded, dtype = self.rounding(part), part.tensor.dtype
        exact = change + upload(rounded, part.tensor) + part.values()
        part.set(near := exact.to(dtype))
        lost = exact.sub_(near).to(rounded.dtype)
        if is_asynchronous(part.tensor):
            self.owed.append((rounded, lost.to("cpu", non_blocking=True, copy=True), mark(part.tensor.device)))
        else:
            rounded.copy_(lost)

    def settle(self) -> None:
        """Finishes the copies of the last merge. It must be called before the next one."""
        owed, self.owed = self.owed, []
        for rounded, lost, event in owed:
            event.synchronize()
            rounded.copy_(lost)

    def note_rounding(self, file: torch.Tensor) -> None:
        """Notes that the file's numbers have replaced all weights."""
        self.settle()
        for place, tensor in zip(self.rounded, self.weights.shared(list(self.rounded)), strict=True):
            exact = file[self.starts[place] : self.starts[place + 1]]
            self.rounded[place].copy_(exact - exact.to(tensor.dtype))

    def cut(self, span: Sequence[int], file: torch.Tensor) -> Callable[[], None] | None:
        """Writes these weights to the file. If a device still copies them, the returned function finishes that."""
        pending = []
        for part in self.parts(span):
            if is_asynchronous(part.tensor):
                pending.append((part, part.values().to("cpu", non_blocking=True, copy=True)))
            else:
                self.write(part, part.values(), file)
        events = [mark(device) for device in {part.tensor.device for part, _ in pending}]

        def finish() -> None:
            for event in events:
                event.synchronize()
            self.settle()
            for part, values in pending:
                self.write(part, values, file)

        return finish if pending else None

    def write(self, part: Part, values: torch.Tensor, file: torch.Tensor) -> None:
        numbers = download(part.shaped(file[part.in_file]), values)
        if part.place in self.rounded:
            numbers.add_(part.shaped(self.rounded[part.place][part.within]))


def shifted_buffer(values: torch.Tensor, changes: torch.Tensor) -> torch.Tensor:
    """A buffer of positive numbers may be a variance, so these stay positive."""
    shifted = values + changes
    return torch.where((shifted <= 0) & (values > 0).all(), values, shifted)


def is_asynchronous(tensor: torch.Tensor) -> bool:
    return bool(tensor.is_cuda)


def mark(device: torch.device) -> torch.cuda.Event:
    """An event that is complete when the device has done all that it was asked for so far."""
    event: torch.cuda.Event = torch.cuda.current_stream(device).record_event()
    return event


def upload(numbers: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
    if like.is_cpu:
        return numbers
    return numbers.pin_memory().to(like.device, non_blocking=True) if like.is_cuda else numbers.to(like.device)
