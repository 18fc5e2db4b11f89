"""Minimizes a function that has no gradient. The node starts a `_worker.py` per core, which calls it."""

import inspect
import json
import math
import os
import pickle
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from ._command import Error, Node, passing_interrupts
from ._form import Form

POSITIONAL = inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD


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
    """The calls, or the pairs of calls, that have given no number."""
    report: dict[str, Any] = field(repr=False)
    """What the command prints with `--json`."""


class Progress(dict[str, Any]):
    """What a callback gets if its parameter is called `intermediate_result`. As in scipy, it is also a dict."""

    x: Any
    """The present point, in the form of `x0`."""
    fun: float
    """The value there. With noise, it is the mean of this machine's last calls, which were near that point."""
    nit: int
    """The number of rounds so far."""

    def __init__(self, x: Any, fun: float, nit: int) -> None:
        super().__init__(x=x, fun=fun, nit=nit)
        self.x, self.fun, self.nit = x, fun, nit


def parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter] | None:
    try:
        return list(inspect.signature(function).parameters.values())
    except (TypeError, ValueError):
        return None


class Call:
    """The user's function with its `args`. It gets the seed only if it asks for one."""

    def __init__(self, f: Callable[..., Any], args: Any) -> None:
        self.f, self.args = f, args if isinstance(args, tuple) else (args,)
        # The seed follows the point, or has this keyword.
        self.seed_follows, self.keyword = not self.args, None
        if (parameters := parameters_of(f)) is None:
            return
        positional = [parameter for parameter in parameters if parameter.kind in POSITIONAL][1:]
        is_open = any(parameter.kind == parameter.VAR_POSITIONAL for parameter in parameters)
        required = sum(parameter.default is parameter.empty for parameter in positional)
        named = next((parameter for parameter in parameters[1:] if self.is_seed(parameter)), None)
        if named is None:
            self.seed_follows = required > len(self.args) or (is_open and not positional and not self.args)
        else:
            self.seed_follows = named in positional[:1]
            self.keyword = None if self.seed_follows else named.name

    @staticmethod
    def is_seed(parameter: inspect.Parameter) -> bool:
        is_named = parameter.name.lower().split("_")[-1] == "seed" or parameter.name == "random_state"
        return is_named and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)

    def __call__(self, x: Any, seed: int) -> Any:
        if self.seed_follows:
            return self.f(x, seed, *self.args)
        return self.f(x, *self.args, **{self.keyword: seed} if self.keyword else {})


class Callback:
    """Shows the user each round's point, until the callback asks for the end or fails."""

    def __init__(self, function: Callable[..., Any], form: Form) -> None:
        self.function, self.form = function, form
        self.takes_result = [parameter.name for parameter in parameters_of(function) or ()] == ["intermediate_result"]
        self.accepted: list[str] | None = None
        self.error: Exception | None = None

    def accepts(self, line: dict[str, Any]) -> bool:
        """Whether the run ends with the point of this line."""
        if self.accepted or self.error:
            return False
        x = self.form.point(line["x"])
        progress = Progress(x, math.nan if line["fun"] is None else line["fun"], line["round"])
        try:
            is_accepted = bool(self.function(intermediate_result=progress) if self.takes_result else self.function(x))
        except StopIteration:
            is_accepted = True
        except Exception as error:
            is_accepted, self.error = False, error
        if is_accepted:
            self.accepted = line["x"]
        return is_accepted


def print_ticket(ticket: str) -> None:
    print(f'rumormill.minimize(f, x0, ticket="{ticket}")', flush=True)


def write_function(path: str, call: Call, form: Form) -> None:
    import cloudpickle

    with open(path, "wb") as file:
        pickle.dump(sys.path, file)
        try:
            cloudpickle.dump((call, form), file)
        except Exception as error:
            hint = "let f make such a thing itself, or put f into a module"
            raise TypeError(f"f runs in other processes, but cannot be copied there ({error}); {hint}") from None


def converse(node: Node, start: dict[str, Any], callback: Callback | None, answer: dict[str, Any]) -> None:
    """Gives the node its start, and notes its result in `answer`. If the node ends sooner, it has said why."""
    with suppress(ConnectionError), node.connection.makefile("rb") as lines:
        node.connection.sendall(json.dumps(start | {"has_callback": callback is not None}).encode() + b"\n")
        for line in map(json.loads, lines):
            if callback and "round" in line:
                node.connection.sendall(b"accepted\n" if callback.accepts(line) else b"\n")
                is_over = callback.error is not None
            else:
                answer.update(line)
                # The node has now measured the accepted point.
                is_over = callback is not None and callback.accepted is not None
            if is_over:
                node.stop()


def minimize(
    call: Call,
    form: Form,
    start: dict[str, Any],
    callback: Callback | None,
    command: str,
    ticket: str | None,
    on_ticket: Callable[[str], None] | None,
    flags: dict[str, Any],
) -> Result:
    if isinstance(flags.get("evaluations"), float) and flags["evaluations"].is_integer():
        flags = flags | {"evaluations": int(flags["evaluations"])}
    answer: dict[str, Any] = {"calls": 0, "dropped": 0}
    goal = "--maximize=-" if flags.get("maximize") else "--minimize=-"
    flags = {name: value for name, value in flags.items() if name != "maximize"}
    with tempfile.TemporaryDirectory(prefix="rumormill-") as folder:
        write_function(path := os.path.join(folder, "function"), call, form)
        worker = [sys.executable, os.path.join(os.path.dirname(__file__), "_worker.py"), path]
        try:
            with (
                Node(command, flags, [goal, "--", *worker], ticket, on_ticket or print_ticket) as node,
                passing_interrupts(node),
            ):
                converse(node, start, callback, answer)
                node.process.wait()
        except Error as error:
            error.x = form.point(answer["x"]) if "x" in answer else form.x0
            raise
    if callback and callback.error:
        raise callback.error
    report = node.output.result() or {}
    value = answer.get("fun") or (report["loss"]["mean"] if command == "local" else report["loss"])
    fun = math.nan if value is None else float(value)
    point = callback.accepted if callback and callback.accepted else answer.get("x")
    return Result(form.point(point) if point else form.x0, fun, answer["calls"], answer["dropped"], report)
