"""The parameters of `minimize` in the user's form, and as the lists that the node takes."""

import copy
import json
import sys
from collections.abc import Mapping, Sequence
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


def word_of(choice: Any) -> str:
    """A choice as one word. A text that could pass for something else is JSON."""
    if isinstance(choice, str) and choice.isprintable() and choice.split() == [choice] and value_of(choice) == choice:
        return choice
    if not isinstance(choice, str | int | float | None):
        raise TypeError(f"a choice is a {type(choice).__name__}; pass texts, numbers, True, False or None")
    return json.dumps(choice).replace(" ", "\\u0020")


def value_of(word: str) -> Any:
    """A word of the node as a whole number, a float or a choice."""
    try:
        return json.loads(word)
    except ValueError:
        return word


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

    def __init__(self, x0: Any, integrality: Any, choices: Mapping[str, Sequence[Any]] | None) -> None:
        """`choices` is None for a friend, who gets them from the run."""
        # A module can only exist if the user has imported PyTorch.
        self.torch = "torch" in sys.modules and isinstance(x0, sys.modules["torch"].nn.Module)
        self.x0 = copy.deepcopy(x0)
        named = dict(x0.named_parameters()) if self.torch else x0 if isinstance(x0, Mapping) else {"x": x0}
        self.choices = {name: [word_of(choice) for choice in given] for name, given in (choices or {}).items()}
        if unknown := [name for name in self.choices if name not in named]:
            raise ValueError(f"choices has {unknown[0]!r}, but x0 is no dict with that name")
        self.arrays = {}
        for name, values in named.items():
            if named is x0 and (name in self.choices or isinstance(values, str | None)):
                values = 0 if choices is None else self.index(name, values)
            self.arrays[name] = numbers(values, f"x0[{name!r}]" if named is x0 else "x0")
        self.is_single = (
            self.each({name: str(getattr(values, "dtype", "")).endswith("float32") for name, values in named.items()})
            > 0
        )
        try:
            self.is_whole = self.each(False if integrality is None else integrality, missing=False) != 0
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"integrality must be True or False for each parameter, or a dict: {error}") from None

    def index(self, name: str, choice: Any) -> int:
        if name not in self.choices:
            raise TypeError(f"x0[{name!r}] is {choice!r}; list what it may be, as in choices={{{name!r}: […]}}")
        if word_of(choice) not in self.choices[name]:
            raise ValueError(f"x0[{name!r}] is {choice!r}, which is none of its choices")
        return self.choices[name].index(word_of(choice))

    def places(self) -> dict[str, int]:
        """The index of each array's first number."""
        sizes = [array.size for array in self.arrays.values()]
        return dict(zip(self.arrays, np.cumsum([0, *sizes]).tolist(), strict=False))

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

    def start(self, sigma: Any, bounds: Any, log: Any, grid: Any) -> dict[str, Any]:
        """The line with which the node begins."""
        values, (low, high) = self.each(self.arrays), self.bounds(bounds)
        # Rounding to 32 bits must not take a parameter outside its bounds.
        rounded = self.is_single & (low < high)
        inner_low = np.where(rounded, single_within(low, np.inf), low)
        inner_high = np.where(rounded, single_within(high, -np.inf), high)
        is_near = np.isclose(values, values.clip(low, high), rtol=2e-7, atol=0)
        values = np.where(self.is_single & is_near, values.clip(inner_low, inner_high), values)
        start: dict[str, Any] = {
            "tensors": [[str(name), array.shape] for name, array in self.arrays.items()],
            "values": values.tolist(),
            "sigmas": self.sigmas(sigma),
        }
        try:
            is_log = self.each(False if log is None else log, missing=False) != 0
            steps = self.each(np.nan if grid is None else grid, missing=np.nan)
        except (TypeError, ValueError) as error:
            raise ValueError(f"log and grid must have one entry, one per parameter, or be dicts: {error}") from None
        if bounds is not None or self.is_whole.any() or is_log.any() or grid is not None:
            columns = [
                [it if np.isfinite(it) else None for it in side.tolist()] for side in (inner_low, inner_high, steps)
            ]
            rows = zip(*columns, self.is_whole.tolist(), is_log.tolist(), strict=True)
            start["bounds"] = [dict(zip(["min", "max", "grid", "whole", "log"], row, strict=True)) for row in rows]
        places = self.places().items()
        start["choices"] = [
            {"parameter": at, "names": self.choices[name]} for name, at in places if name in self.choices
        ]
        return start

    def point(self, words: Sequence[str]) -> Any:
        """The node's words for a point, in the user's form. A module is always the same one."""
        arrays: dict[str, Any] = {}
        for (name, like), first in zip(self.arrays.items(), self.places().values(), strict=True):
            if like.shape or self.torch:
                arrays[name] = np.array(words[first : first + like.size], float).reshape(like.shape).astype(like.dtype)
            else:
                # The words tell the types, so a friend gets those of the run.
                value = value_of(words[first])
                arrays[name] = float(like.dtype.type(value)) if type(value) is float else value
        if not self.torch:
            return arrays if isinstance(self.x0, Mapping) else arrays["x"]
        for name, parameter in self.x0.named_parameters():
            parameter.data.copy_(parameter.new_tensor(arrays[name]))
        return self.x0
