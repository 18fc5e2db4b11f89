"""Calls a user's attack for `rumormill study`. The arguments are its file, the seed and the number of liars.

Each line of stdin is JSON with `honest` and `round`. Each answer is a line with `values` or `error`.
"""

import inspect
import json
import os
import random
import runpy
import sys
import traceback
from typing import Any


class Mistake(Exception):
    """The rest of a sentence that begins with the attack's name."""


def answer(**keys: Any) -> None:
    print(json.dumps(keys), file=answers, flush=True)


def serve() -> None:
    try:
        import numpy as np
    except ImportError:
        raise Mistake(f"needs NumPy, which {sys.executable} lacks; install it, or name another with --python") from None
    random.seed(seed)
    np.random.seed(seed % 2**32)
    attack = runpy.run_path(path).get("attack")
    if not callable(attack):
        raise Mistake("has no function `attack(honest)`; define one that returns the liar's numbers")
    wanted = inspect.signature(attack).parameters
    for line in questions:
        question = json.loads(line)
        honest = np.array(question["honest"], dtype=float)
        offered = {"round": question["round"], "liars": liars}
        result = attack(honest, **{name: value for name, value in offered.items() if name in wanted})
        expected = f"it must return {honest.shape[1]} finite numbers, one for each column of `honest`"
        try:
            values = np.asarray(result, dtype=float)
        except (TypeError, ValueError):
            raise Mistake(f"has returned a {type(result).__name__} that is no array of numbers; {expected}") from None
        if values.shape != honest.shape[1:]:
            raise Mistake(f"has returned {'None' if result is None else f'the shape {values.shape}'}; {expected}")
        if not np.isfinite(values).all():
            raise Mistake(f"has returned NaN or an infinity in round {question['round']}; {expected}")
        answer(values=values.tolist())


path, seed, liars = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
sys.argv = [path]
sys.path.insert(0, os.path.dirname(os.path.abspath(path)))
# What the attack prints or reads must not disturb the lines.
questions, answers = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "w")
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
os.dup2(2, 1)
# Nothing is said before the first question has come.
questions.peek(1)
try:
    serve()
except Mistake as mistake:
    answer(error=str(mistake))
except BaseException as error:
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == path]
    answer(error=f"has raised {type(error).__name__}{f' in line {lines[-1]}' if lines else ''}: {error!s:.300}")
