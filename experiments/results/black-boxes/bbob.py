"""Minimizes COCO's functions with rumormill or pycma, and prints a line of `bbob.csv` for each instance.

python bbob.py rumormill|cma bbob|noisy PARAMETERS CALLS INSTANCES [NAME=NUMBER ...]

The pairs are keywords of `rumormill.minimize`; pycma takes only `nodes`. It needs `coco-experiment` and `cma`. The score is
the percentage of COCO's 51 targets, from 100 to 1e-8 above the least value, that the returned point reaches.
"""

import math
import sys
from typing import Any

import numpy as np

import rumormill

SIGMA = 2.0
TARGETS = np.logspace(2, -8, 51)
FUNCTIONS = {"bbob": range(1, 25), "noisy": range(101, 131)}


class Problem:
    """A function of COCO. No seed repeats its noise."""

    def __init__(self, number: int, parameters: int, instance: int) -> None:
        self.key = number, parameters, instance
        self.x0 = np.random.default_rng(self.key).uniform(-4, 4, parameters)
        self.suite: Any = None
        self.function: Any = None

    def __call__(self, x: Any) -> float:
        if self.function is None:
            import cocoex

            number, parameters, instance = self.key
            if number > 100:
                self.suite = cocoex.Suite("bbob-noisy", f"instances:{instance}", f"dimensions:{parameters}")
                self.function = self.suite[number - 101]
            else:
                self.function = cocoex.BareProblem("bbob", *self.key)
        return float(self.function(x))

    def gap(self, x: Any) -> float:
        """The distance from the least value, without noise."""
        from cma.bbobbenchmarks import instantiate

        if self.key[0] < 100:
            return self(x) - float(self.function.best_value())
        function, least = instantiate(self.key[0], self.key[2])
        return float(function._evalfull(x)[1] - least)


def with_cma(problem: Problem, calls: int, seed: int, machines: int) -> Any:
    """The usual population is rounded up to a multiple of the machines, so that none of them is idle."""
    import cma

    usual = 4 + int(3 * math.log(len(problem.x0)))
    population = machines * math.ceil(usual / machines)
    search = cma.CMAEvolutionStrategy(problem.x0, SIGMA, {"seed": seed, "verbose": -9, "popsize": population})
    while search.countevals + search.popsize <= calls and max(search.stds) > 1e-10:
        points = search.ask()
        search.tell(points, [problem(point) for point in points])
    return search.mean


def main() -> None:
    method, suite, parameters, calls = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
    flags: dict[str, Any] = {name: int(value) for name, value in (pair.split("=") for pair in sys.argv[6:])}
    for instance in map(int, sys.argv[5].split(",")):
        gaps, worse = [], 0
        for number in FUNCTIONS[suite]:
            problem = Problem(number, parameters, instance)
            if method == "cma":
                x = with_cma(problem, calls, instance, flags.get("nodes", 1))
            else:
                settings: dict[str, Any] = {"evaluations": calls, "seed": instance, "workers": 1, "no_page": True} | flags
                x = rumormill.minimize(problem, problem.x0, sigma=SIGMA, **settings).x
            gaps.append(problem.gap(x))
            worse += gaps[-1] > problem.gap(problem.x0)
        score = 100 * np.mean(np.array(gaps)[:, None] <= TARGETS)
        cells = [method, flags.get("nodes", 1), suite, parameters, calls, instance, f"{score:.1f}", worse]
        print(*cells, " ".join(f"{gap:.1g}" for gap in gaps), sep=",", flush=True)


if __name__ == "__main__":
    main()
