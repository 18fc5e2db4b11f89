"""Runs `rumormill study` on a model of this process. Attacks and rules that are functions become Python files."""

import csv
import hashlib
import inspect
import json
import os
import re
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from ._command import run
from ._server import Server

# The name of a built-in one, the path of a Python file, or a function.
Choice = str | os.PathLike[str] | Callable[..., Any]


@dataclass(frozen=True)
class Study:
    """What `study` has found."""

    grade: str | None
    """The worst verdict of all rules and shards: "holds", "unclear" or "fails". A comparison of networks has none."""
    verdicts: list[dict[str, Any]] = field(repr=False)
    """For each rule and shards: its `rule`, `shards`, `grade`, `reason`, `scores` and `cases`."""
    runs: list[dict[str, Any]] = field(repr=False)
    """The rows of `runs.csv`, as `pandas.DataFrame` takes them."""
    finished: bool
    """False after an interrupt. The same call then goes on."""
    folder: str
    """Where `report.html` is."""
    conclusion: str | None = None
    """In a comparison of networks: which was quickest and cheapest, and whether the seeds can tell."""
    networks: list[dict[str, Any]] = field(default_factory=list, repr=False)
    """For each compared network and each case: its `graph`, `nodes`, `rates`, `case`, `score` and `to_target`."""


class Files:
    """A folder with a Python file for each function."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.names: dict[tuple[str, int], str] = {}

    def name(self, choice: Choice, defined_as: str) -> str:
        """What the command calls a choice. The file of a function defines it under this name."""
        if not callable(choice):
            return os.fspath(choice)
        if (key := (defined_as, id(choice))) not in self.names:
            own = getattr(choice, "func", choice)
            stem = re.sub(r"\W", "", getattr(own, "__name__", type(own).__name__))
            name, number = f"{stem}.py", 1
            while name in self.names.values():
                number += 1
                name = f"{stem}_{number}.py"
            self.write(name, module_of(choice, defined_as))
            self.names[key] = name
        return self.names[key]

    def write(self, name: str, text: str) -> None:
        with open(os.path.join(self.folder, name), "w", encoding="utf-8") as file:
            file.write(text)


def module_of(function: Callable[..., Any], defined_as: str) -> str:
    import cloudpickle

    try:
        copy = cloudpickle.dumps(function)
    except Exception as error:
        hint = "let it make such a thing itself, or put it into a file"
        raise TypeError(f"{function!r} runs in other processes, but cannot be copied there ({error}); {hint}") from None
    return (
        f"# {own_modules()}\nimport pickle, sys\nsys.path[:] = {list(map(str, sys.path))!r}\n"
        f"{defined_as} = pickle.loads({copy!r})\n"
    )


def own_modules() -> str:
    """A hash of the modules that the script has imported from its folder. A copy of a function only names them."""
    folder, hashed = os.path.abspath(sys.path[0]), hashlib.sha256()
    for name, module in sorted(sys.modules.copy().items()):
        path = os.path.abspath(getattr(module, "__dict__", {}).get("__file__") or "")
        top = os.path.join(folder, name.split(".")[0])
        if name != "__main__" and (path == top + ".py" or path.startswith(top + os.sep)):
            with suppress(OSError), open(path, "rb") as file:
                hashed.update(file.read())
    return hashed.hexdigest()


def source_of(function: Any) -> str:
    try:
        return inspect.getsource(function)
    except (OSError, TypeError):
        return ""


def roles(faulty: Any, files: Files) -> list[str]:
    """The values of `--faulty`."""
    if isinstance(faulty, str):
        return [faulty]
    pairs = [faulty] if isinstance(faulty, tuple) else faulty
    if not isinstance(pairs, list) or not all(isinstance(pair, tuple) and len(pair) == 2 for pair in pairs):
        raise TypeError('faulty must say who attacks how: (2, attack), [("@a", attack), (1, "alie")] or "2:sign-flip"')
    return [f"{nodes}:{files.name(attack, 'attack')}" for nodes, attack in pairs]


def listed(choices: Any) -> list[Choice]:
    return [] if choices is None else list(choices) if isinstance(choices, list | tuple) else [choices]


def cell(name: str, text: str) -> Any:
    if name not in ("attack", "faulty_nodes", "graph"):
        with suppress(ValueError):
            return json.loads(text)
    return text


def study(server: Server, faulty: Any, attacks: Any, rules: Any, flags: dict[str, Any]) -> Study:
    if flags.get("check"):
        raise TypeError("there is no check=, because nothing exits; look at the `grade` of the result")
    with tempfile.TemporaryDirectory(prefix="rumormill-") as folder:
        files = Files(folder)
        sources = [own_modules(), source_of(inspect.unwrap(server.loss)), source_of(server.evaluate)]
        files.write("model.txt", hashlib.sha256("".join(sources).encode()).hexdigest())
        own = {
            "faulty": roles(faulty or [], files),
            "attacks": [files.name(attack, "attack") for attack in listed(attacks)],
            "rules": [files.name(rule, "aggregate") for rule in listed(rules)],
        }
        result = run("study", {"python": sys.executable, **flags, **own, "functions": folder}, server)
    runs = []
    # A study that is interrupted at once has no table.
    with suppress(FileNotFoundError), open(os.path.join(result["folder"], "runs.csv"), encoding="utf-8") as table:
        runs = [{name: cell(name, text) for name, text in row.items()} for row in csv.DictReader(table)]
    compared = {name: result[name] for name in ("conclusion", "networks") if name in result}
    return Study(
        result.get("grade"), result.get("variants", []), runs, result["finished"], result["folder"], **compared
    )
