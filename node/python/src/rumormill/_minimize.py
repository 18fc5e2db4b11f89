"""Minimizes a function that has no gradient. The node starts a `_worker.py` per core, which calls it."""

import copy
import json
import os
import pickle
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from ._command import Node, passing_interrupts


@dataclass(frozen=True)
class Result:
    """What `minimize` has found."""

    x: Any
    """The agreed point, in the form of `x0`."""
    fun: float
    """The mean of `f` there, over a few seeds."""
    nfev: int
    """The calls of `f` on this machine."""
    dropped: int
    """The pairs of calls that have given no number."""
    report: dict[str, Any] = field(repr=False)
    """What the command prints with `--json`."""


class Form:
    """The form of the user's parameters: an array, a dict of arrays, or a module."""

    def __init__(self, x0: Any) -> None:
        # A module can only exist if the user has imported PyTorch.
        self.torch = "torch" in sys.modules and isinstance(x0, sys.modules["torch"].nn.Module)
        self.x0 = copy.deepcopy(x0)
        named = dict(x0.named_parameters()) if self.torch else x0 if isinstance(x0, Mapping) else {"x": x0}
        self.arrays = {
            name: numbers(values, f"x0[{name!r}]" if named is x0 else "x0") for name, values in named.items()
        }

    def flat(self, arrays: Mapping[Any, Any]) -> list[float]:
        """A number for each parameter, from a number or an array for each name."""
        each = (np.broadcast_to(arrays[name], own.shape) for name, own in self.arrays.items())
        return [float(value) for values in each for value in values.flat]

    def sigmas(self, sigma: Any) -> list[float] | list[None]:
        count = sum(own.size for own in self.arrays.values())
        if sigma is None:
            return [None] * count
        try:
            if isinstance(sigma, Mapping):
                return self.flat({name: numbers(own, "sigma") for name, own in sigma.items()})
            if (values := numbers(sigma, "sigma")).size == count:
                return [float(value) for value in values.flat]
            return self.flat(dict.fromkeys(self.arrays, values))
        except (KeyError, ValueError) as error:
            raise ValueError(f"sigma must be a number, one per parameter, or a dict like x0: {error}") from None

    def point(self, values: Any) -> Any:
        """These numbers in the user's form. A module is always the same one."""
        ends = np.cumsum([own.size for own in self.arrays.values()])
        parts = zip(self.arrays.items(), np.split(np.asarray(values, float), ends[:-1]), strict=True)
        arrays = {name: part.reshape(own.shape).astype(own.dtype) for (name, own), part in parts}
        if not self.torch:
            return arrays if isinstance(self.x0, Mapping) else arrays["x"]
        for name, parameter in self.x0.named_parameters():
            parameter.data.copy_(parameter.new_tensor(arrays[name]))
        return self.x0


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


def print_ticket(ticket: str) -> None:
    print(f'rumormill.minimize(f, x0, ticket="{ticket}")', flush=True)


def minimize(
    f: Callable[[Any, int], Any],
    x0: Any,
    sigma: Any,
    command: str,
    ticket: str | None,
    on_ticket: Callable[[str], None] | None,
    flags: dict[str, Any],
) -> Result:
    import cloudpickle

    if not callable(f):
        raise TypeError(f"f is a {type(f).__name__}; pass a function of the parameters and a seed")
    if sigma is None and ticket is None:
        raise TypeError("give sigma=, a change of the parameters that makes a clear difference to f")
    form = Form(x0)
    tensors = [[str(name), own.shape] for name, own in form.arrays.items()]
    start = {"tensors": tensors, "values": form.flat(form.arrays), "sigmas": form.sigmas(sigma)}
    with tempfile.TemporaryDirectory(prefix="rumormill-") as folder:
        with open(path := os.path.join(folder, "function"), "wb") as file:
            pickle.dump(sys.path, file)
            try:
                cloudpickle.dump((f, form), file)
            except Exception as error:
                hint = "let f make such a thing itself, or put f into a module"
                raise TypeError(f"f runs in other processes, but cannot be copied there ({error}); {hint}") from None
        worker = [sys.executable, os.path.join(os.path.dirname(__file__), "_worker.py"), path]
        answer = {"x": start["values"], "calls": 0, "dropped": 0}
        with (
            Node(command, flags, ["--minimize=-", "--", *worker], ticket, on_ticket or print_ticket) as node,
            passing_interrupts(node),
        ):
            # If the node has ended, it has said why.
            with suppress(ConnectionError), node.connection.makefile("rb") as lines:
                node.connection.sendall(json.dumps(start).encode() + b"\n")
                for line in lines:
                    answer = json.loads(line)
            node.process.wait()
    report = node.output.result() or {}
    value = report["loss"]["mean"] if command == "local" else report["loss"]
    counts: Any = answer["calls"], answer["dropped"]
    return Result(form.point(answer["x"]), np.nan if value is None else value, counts[0], counts[1], report)
