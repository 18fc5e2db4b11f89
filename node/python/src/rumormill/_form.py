"""The parameters of `minimize` in the user's form, and as the lists that the node takes."""

import copy
import sys
from collections.abc import Mapping
from typing import Any

import numpy as np


def numbers(values: Any, name: str) -> Any:
    """An array of floats. Whole numbers become floats, too."""
    try:
        array = np.asarray(values.detach().cpu().double() if hasattr(values, "detach") else values)
        array = array if array.dtype == np.float32 else array.astype(float)
    except (TypeError, ValueError):
        raise TypeError(f"{name} is a {type(values).__name__}; pass numbers, a dict of arrays, or a module") from None
    if not array.size or not np.isfinite(array).all():
        raise ValueError(f"{name} must have numbers, and only finite ones")
    return array


def ends(pairs: Any) -> list[Any]:
    """The lowest and the highest values of one pair, of a pair for each parameter, or of scipy's `Bounds`."""
    if hasattr(pairs, "lb"):
        both = np.stack(np.broadcast_arrays(pairs.lb, pairs.ub), -1).astype(float)
    else:
        both = np.array(pairs, float)
    if both.shape[-1:] != (2,):
        raise ValueError(f"its shape is {both.shape}")
    # numpy has made NaN of None.
    return [np.where(np.isnan(both[..., end]), limit, both[..., end]) for end, limit in enumerate([-np.inf, np.inf])]


def single_within(bounds: Any, inwards: float) -> Any:
    """The nearest 32-bit floats that are not outside these bounds."""
    with np.errstate(over="ignore"):
        single = bounds.astype(np.float32)
    is_outside = single < bounds if inwards > 0 else single > bounds
    return np.where(is_outside, np.nextafter(single, np.float32(inwards)), single).astype(float)


class Form:
    """The form of the user's parameters: an array, a dict of arrays or numbers, or a module."""

    def __init__(self, x0: Any, integrality: Any) -> None:
        # A module can only exist if the user has imported PyTorch.
        self.torch = "torch" in sys.modules and isinstance(x0, sys.modules["torch"].nn.Module)
        self.x0 = copy.deepcopy(x0)
        named = dict(x0.named_parameters()) if self.torch else x0 if isinstance(x0, Mapping) else {"x": x0}
        self.arrays = {
            name: numbers(values, f"x0[{name!r}]" if named is x0 else "x0") for name, values in named.items()
        }
        self.is_single = (
            self.each({name: str(getattr(values, "dtype", "")).endswith("float32") for name, values in named.items()})
            > 0
        )
        try:
            self.is_whole = self.each(False if integrality is None else integrality, missing=False) != 0
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"integrality must be True or False for each parameter, or a dict: {error}") from None

    def each(self, given: Any, missing: float | None = None) -> Any:
        """A number for each parameter, from one for all, one for each, or a dict. Names that it lacks get `missing`."""
        if not isinstance(given, Mapping):
            if np.size(given) == sum(array.size for array in self.arrays.values()):
                return np.asarray(given, float).ravel()
            given = dict.fromkeys(self.arrays, given)
        if unknown := [name for name in given if name not in self.arrays]:
            raise ValueError(f"x0 has no {unknown[0]!r}")
        parts = [
            np.broadcast_to(
                np.asarray(given[name] if missing is None else given.get(name, missing), float), array.shape
            )
            for name, array in self.arrays.items()
        ]
        return np.concatenate([part.ravel() for part in parts])

    def sigmas(self, sigma: Any) -> list[float | None]:
        if isinstance(sigma, Mapping):
            sigma = {name: numbers(values, "sigma") for name, values in sigma.items()}
        elif sigma is not None:
            sigma = numbers(sigma, "sigma")
        try:
            each = self.each(np.nan if sigma is None else sigma, missing=np.nan)
        except ValueError as error:
            raise ValueError(f"sigma must be a number, one per parameter, or a dict like x0: {error}") from None
        return [None if np.isnan(value) else value for value in each.tolist()]

    def bounds(self, bounds: Any) -> tuple[Any, Any]:
        """The lowest and the highest value of each parameter."""
        try:
            if isinstance(bounds, Mapping):
                named = {name: ends(pairs) for name, pairs in bounds.items() if pairs is not None}
                given = [{name: both[end] for name, both in named.items()} for end in (0, 1)]
            else:
                given = ends((None, None) if bounds is None else bounds)
            return self.each(given[0], -np.inf), self.each(given[1], np.inf)
        except (TypeError, ValueError) as error:
            raise ValueError(f"bounds must be a pair (min, max), a pair per parameter, or a dict: {error}") from None

    def start(self, sigma: Any, bounds: Any) -> dict[str, Any]:
        """The line with which the node begins."""
        values, (low, high) = self.each(self.arrays), self.bounds(bounds)
        # Rounding to 32 bits must not take a parameter outside its bounds.
        rounded = self.is_single & (low < high)
        inner_low = np.where(rounded, single_within(low, np.inf), low)
        inner_high = np.where(rounded, single_within(high, -np.inf), high)
        is_near = np.isclose(values, values.clip(low, high), rtol=2e-7, atol=0)
        values = np.where(self.is_single & is_near, values.clip(inner_low, inner_high), values)
        start = {
            "tensors": [[str(name), array.shape] for name, array in self.arrays.items()],
            "values": values.tolist(),
            "sigmas": self.sigmas(sigma),
        }
        if bounds is not None or self.is_whole.any():
            limits = [[end if np.isfinite(end) else None for end in side.tolist()] for side in (inner_low, inner_high)]
            rows = zip(*limits, self.is_whole.tolist(), strict=True)
            start["bounds"] = [{"min": lowest, "max": highest, "whole": whole} for lowest, highest, whole in rows]
        return start

    def point(self, values: Any) -> Any:
        """These numbers in the user's form. A module is always the same one."""
        values, first, arrays = np.asarray(values, float), 0, {}
        for name, like in self.arrays.items():
            array = values[first : first + like.size].reshape(like.shape).astype(like.dtype)
            if not like.shape and not self.torch:
                array = int(array) if self.is_whole[first] else float(array)
            arrays[name], first = array, first + like.size
        if not self.torch:
            return arrays if isinstance(self.x0, Mapping) else arrays["x"]
        for name, parameter in self.x0.named_parameters():
            parameter.data.copy_(parameter.new_tensor(arrays[name]))
        return self.x0
