"""Calls the function of `minimize`. It reads a seed and the parameters from each line, and prints a number."""

import os
import pickle
import random
import sys
import traceback
from contextlib import nullcontext


def main() -> None:
    answers = os.fdopen(os.dup(1), "w", buffering=1, encoding="utf-8")
    os.dup2(2, 1)
    with open(sys.argv[1], "rb") as file:
        sys.path[:] = pickle.load(file)
        f, form = pickle.load(file)
    import numpy as np

    for line in sys.stdin:
        first, *values = line.split()
        seed, torch = int(first), sys.modules.get("torch")
        try:
            # Both calls of a pair need the same random numbers.
            random.seed(seed)
            np.random.seed(seed)
            if torch:
                torch.default_generator.manual_seed(seed)
            with torch.no_grad() if torch and form.torch else nullcontext():
                value = f(form.point(values), seed)
            if not hasattr(value, "__float__") or np.prod(getattr(value, "shape", ())) != 1:
                raise TypeError(f"f must return one number, not {value!r:.60}")
            answer = repr(float(value.item() if hasattr(value, "item") else value))
        except Exception as error:
            place = traceback.extract_tb(error.__traceback__)[2:][-1:]
            where = "".join(f" (in {own.name}, line {own.lineno})" for own in place)
            hint = "" if place or "positional" not in str(error) else "; pass further arguments with args="
            answer = " ".join(f"error: {type(error).__name__}: {str(error):.200}{where}{hint}".split())
        print(answer, file=answers)


if __name__ == "__main__":
    main()
