"""Calls a user's attack or rule for `rumormill study`. The arguments are the function's name, its file and the seed.

A question is a line of JSON, a blank, and a matrix. An answer is a line with `values` or `error`, a blank, and the rest.
Before it answers, a function may ask back with `weights`, `project` or `lift`, and gets a line with an array.
Arrays are their bytes in hexadecimal, because decimal numbers would take longer than most attacks.
"""

import sys

# With `-c`, Python searches the current folder first. A user's `random.py` there must not replace the real one.
sys.path[:] = [folder for folder in sys.path if folder]

import copy
import importlib.util
import inspect
import io
import json
import os
import random
import runpy
import traceback
from collections.abc import Callable
from typing import Any

# What each function gets first, and what it returns.
FORMS = {"attack": ("honest", "the liar's numbers"), "aggregate": ("values", "a number for each column")}


class Mistake(Exception):
    """The rest of a sentence that begins with the file's name."""


class TorchSeeder:
    """Seeds PyTorch as soon as it is imported. Importing it only for that would take seconds."""

    def find_spec(self, module: str, *_: object) -> Any:
        if module != "torch" or self not in sys.meta_path:
            return None
        sys.meta_path.remove(self)
        spec: Any = importlib.util.find_spec(module)
        sys.meta_path.insert(0, self)
        if spec is not None:
            load = spec.loader.exec_module

            def load_and_seed(torch: Any) -> None:
                load(torch)
                torch.manual_seed(seed)

            spec.loader.exec_module = load_and_seed
        return spec


def seeded_numpy() -> Any:
    """Seeds all generators that a file may use, and returns NumPy."""
    try:
        np: Any = importlib.import_module("numpy")
    except ImportError:
        raise Mistake(f"needs NumPy, which {sys.executable} lacks; install it, or name another with --python") from None
    random.seed(seed)
    np.random.seed(seed % 2**32)
    default_rng, seeds = np.random.default_rng, np.random.SeedSequence(seed)
    np.random.default_rng = lambda seed=None: default_rng(seeds.spawn(1)[0] if seed is None else seed)
    sys.meta_path.insert(0, TorchSeeder())
    return np


def wish_list(function: Callable[..., Any]) -> Callable[[str], bool]:
    """Tells whether a function takes a keyword after its first argument."""
    try:
        # A module of PyTorch passes all arguments on.
        parameters = inspect.signature(getattr(function, "forward", function)).parameters
    except (TypeError, ValueError):
        return lambda _: False
    first = next(iter(parameters), None)
    takes_all = any(parameter.kind == parameter.VAR_KEYWORD for parameter in parameters.values())
    return lambda keyword: keyword != first and (takes_all or keyword in parameters)


class Space:
    """The weights' space during one call."""

    def __init__(self, np: Any, parameters: int | None, columns: int) -> None:
        self.np, self.parameters, self.columns = np, parameters, columns

    def complete(self, offered: dict[str, Any], function: Callable[..., Any], wants: Callable[[str], bool]) -> None:
        if self.parameters is None:
            for keyword in ["weights", "parameters", "project", "lift"]:
                if is_required(function, keyword):
                    raise Mistake(f"asks for `{keyword}`, which the sparse method does not offer; use --method spsa")
            return
        offered.update(parameters=self.parameters, project=self.project, lift=self.lift)
        if name == "attack" and wants("weights"):
            offered["weights"] = self.ask("weights", [], 0)

    def project(self, vector: Any) -> Any:
        return self.ask("project", vector, self.parameters)

    def lift(self, values: Any) -> Any:
        return self.ask("lift", values, self.columns)

    def ask(self, question: str, array: Any, length: int | None) -> Any:
        numbers = self.np.asarray(array, dtype="<f8")
        if numbers.shape != (length,):
            raise ValueError(f"`{question}` takes {length} numbers, but has got the shape {numbers.shape}")
        answer(question, numbers.tobytes().hex())
        return self.np.frombuffer(bytearray.fromhex(questions.readline().decode()), "<f8")


def is_required(function: Callable[..., Any], keyword: str) -> bool:
    try:
        parameters = list(inspect.signature(getattr(function, "forward", function)).parameters.values())
    except (TypeError, ValueError):
        return False
    return any(each.name == keyword and each.default is each.empty and each.kind != each.VAR_KEYWORD for each in parameters[1:])


class Liars:
    """What an attack can ask for, beyond the question itself."""

    def __init__(self, np: Any) -> None:
        self.np = np
        self.generators: dict[int, Any] = {}
        self.last_columns: dict[int, Any] = {}

    def complete(self, offered: dict[str, Any], wants: Callable[[str], bool]) -> None:
        np, liar = self.np, offered["liar"]
        if liar not in self.generators:
            self.generators[liar] = np.random.default_rng([seed, liar])
        offered["rng"] = self.generators[liar]
        offered["columns"] = np.frombuffer(bytearray.fromhex(offered["columns"]), "<i8")
        if wants("same"):
            offered["same"] = np.isin(offered["columns"], self.last_columns.get(liar, []))
            self.last_columns[liar] = offered["columns"].copy()


def checked(np: Any, result: Any, columns: int, when: str) -> Any:
    expected = f"it must return {columns} finite numbers, one for each column of `{FORMS[name][0]}`"
    try:
        values = np.asarray(result.detach().double() if hasattr(result, "detach") else result, dtype="<f8")
    except (TypeError, ValueError):
        raise Mistake(f"has returned a {type(result).__name__} that is no array of numbers; {expected}") from None
    if values.shape != (columns,):
        raise Mistake(f"has returned {'None' if result is None else f'the shape {values.shape}'}; {expected}")
    if not np.isfinite(values).all():
        raise Mistake(f"has returned NaN or an infinity{when}; {expected}")
    return values


def serve() -> None:
    np = seeded_numpy()
    sys.path[:] = [os.path.dirname(os.path.abspath(path)), "", *sys.path]
    function = runpy.run_path(path).get(name)
    if not callable(function):
        raise Mistake("has no function `{}({})`; define one that returns {}".format(name, *FORMS[name]))
    wants, liars = wish_list(function), Liars(np)
    state: dict[str, Any] = {}
    for line in questions:
        question, _, numbers = line.decode().rpartition(" ")
        offered = json.loads(question)
        matrix = np.frombuffer(bytearray.fromhex(numbers), "<f8").reshape(offered.pop("rows"), -1)
        Space(np, offered.pop("parameters"), matrix.shape[1]).complete(offered, function, wants)
        if name == "attack":
            liars.complete(offered, wants)
        else:
            # A round is aggregated again when more records come. Only its decided records may leave a trace.
            offered["state"] = state if offered.pop("is_decided") else copy.deepcopy(state)
        result = function(matrix, **{keyword: value for keyword, value in offered.items() if wants(keyword)})
        when = f" in round {offered['round']}" if "round" in offered else ""
        answer("values", checked(np, result, matrix.shape[1], when).tobytes().hex())


def answer(kind: str, text: str) -> None:
    answers.write(f"{kind} {' '.join(text.splitlines())}\n".encode(errors="replace"))
    answers.flush()


name, path, seed = sys.argv[1], sys.argv[2], int(sys.argv[3])
sys.argv = [path]
# What the function prints or reads must not disturb the lines.
questions, answers = io.BufferedReader(io.FileIO(os.dup(0)), 1 << 20), os.fdopen(os.dup(1), "wb")
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
os.dup2(2, 1)
# Nothing is said before the first question has come.
questions.peek(1)
try:
    serve()
except Mistake as mistake:
    answer("error", str(mistake))
except BaseException as error:
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == path]
    place = f" in line {lines[-1]}" if lines else ""
    answer("error", f"has raised {type(error).__name__}{place}: {error!s:.300}".removesuffix(": "))
