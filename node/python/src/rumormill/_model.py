"""What the server needs of a model, and how numbers pass through the node's file."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from typing import IO, Any, Literal, Protocol

import numpy as np
from numpy.typing import NDArray

Array = NDArray[Any]
Function = Callable[[Any], Any]
# "validate" is for training rows. Its loss must follow from the parameters alone, because members compare it.
Mode = Literal["train", "validate", "test"]


class Model(Protocol):
    def describe(self, loss: Function, rows: Array) -> dict[str, Any]:
        """The model's part of the answer to `describe`."""

    def borrowed(self) -> AbstractContextManager[None]:
        """Restores at its end what the other methods change, except parameters."""

    def read_parameters(self, file: IO[bytes]) -> None:
        """Replaces the trained parameters."""

    def write_parameters(self, file: IO[bytes]) -> None:
        """Writes the trained parameters."""

    def write_gradient(self, loss: Function, rows: Array, seed: int, file: IO[bytes]) -> float:
        """Writes the gradient of the loss on these rows, and returns the loss."""

    def finish(self, loss: Function, batches: list[Array]) -> None:
        """Makes what is not trained fit the final parameters."""

    def complete_export(self, path: str) -> None:
        """Adds what is not trained to the node's safetensors file."""

    def call(self, function: Function, rows: Array, seed: int, mode: Mode) -> Any:
        """Calls a function of the user on these rows, without a gradient."""


def bare(value: Any) -> Any:
    """The loss in what a function of the user returns: the first of several things, or the one that is called so."""
    if isinstance(value, Mapping) and "loss" in value:
        return value["loss"]
    return value[0] if isinstance(value, tuple | list) and value else value


def write_arrays(file: IO[bytes], arrays: Iterable[Any]) -> None:
    """Replaces the file's numbers."""
    file.seek(0)
    for array in arrays:
        unwritten = np.ascontiguousarray(array, np.float32).data.cast("B")
        while unwritten:
            unwritten = unwritten[file.write(unwritten) :]


def read_into(file: Any, array: Array) -> Array:
    """Fills an array with the file's next numbers. Most arrays need no copy for that."""
    if array.dtype != np.float32 or not array.flags.c_contiguous:
        array[...] = read_into(file, np.empty(array.shape, np.float32))
    elif file.readinto(array) != array.nbytes:
        raise OSError("the node's file has fewer numbers than the model; do not change its shapes while it trains")
    return array
