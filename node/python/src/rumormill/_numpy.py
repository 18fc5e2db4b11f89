"""A dict of numpy arrays as a model."""

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import IO, Any

import numpy as np

from ._model import Array, Function, Mode, read_into, write_arrays


class NumpyModel:
    """Its loss returns a number, or a number and a dict of gradients."""

    def __init__(self, arrays: Mapping[str, Array]) -> None:
        for name, array in arrays.items():
            if not isinstance(array, np.ndarray) or array.dtype.kind != "f" or array.size == 0:
                raise TypeError(f"model[{name!r}] must be a numpy array of floats; for PyTorch, pass the module itself")
        self.arrays = arrays

    def describe(self, loss: Function, rows: Array) -> dict[str, Any]:
        tensors = [(name, array.shape) for name, array in self.arrays.items()]
        return {"tensors": tensors, "gradients": isinstance(loss(rows), tuple)}

    def borrowed(self) -> AbstractContextManager[None]:
        return nullcontext()

    def read_parameters(self, file: IO[bytes]) -> None:
        file.seek(0)
        for array in self.arrays.values():
            read_into(file, array)

    def write_parameters(self, file: IO[bytes]) -> None:
        write_arrays(file, self.arrays.values())

    def write_gradient(self, loss: Function, rows: Array, seed: int, file: IO[bytes]) -> float:
        value, gradients = loss(rows)
        for name, array in self.arrays.items():
            if name not in gradients or np.shape(gradients[name]) != array.shape:
                raise ValueError(f"loss returns no gradient of shape {array.shape} for {name!r}; add it to the dict")
        write_arrays(file, (gradients[name] for name in self.arrays))
        return float(value)

    def finish(self, loss: Function, batches: list[Array]) -> None:
        pass

    def complete_export(self, path: str) -> None:
        pass

    def call(self, function: Function, rows: Array, seed: int, mode: Mode) -> Any:
        return function(rows)
