"""Minimizes COCO's functions with rumormill or a rival, and prints a line of `bbob.csv` for each instance.

python bbob.py rumormill|cma|lq|optuna bbob|noisy PARAMETERS CALLS INSTANCES [NAME=NUMBER ...]

The pairs are keywords of `rumormill.minimize`, or `hosts` for that number of separate nodes; pycma takes only `nodes`.
It needs `coco-experiment`, `cma` and `optuna`. The score is the percentage of COCO's 51 targets, from 100 to 1e-8 above
the least value, that the returned point reaches. Without noise, a rival returns its best call. CALLS can be a list.

With `ms`, a call takes that many milliseconds, and CALLS are seconds. A rival's `nodes` then share its calls without
any wait, and only its own arithmetic is timed.
"""

import math
import os
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import chdir, suppress
from functools import partial
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

import rumormill

SIGMA = 2.0
TARGETS = np.logspace(2, -8, 51)
FUNCTIONS = {"bbob": range(1, 25), "noisy": range(101, 131)}


class Problem:
    """A function of COCO. No seed repeats its noise."""

    def __init__(self, number: int, parameters: int, instance: int, call_s: float = 0) -> None:
        self.key = number, parameters, instance
        self.call_s = call_s
        self.x0 = np.random.default_rng(self.key).uniform(-4, 4, parameters)
        self.suite: Any = None
        self.function: Any = None

    def __reduce__(self) -> tuple[Any, ...]:
        """COCO's objects cannot be copied into a worker."""
        return Problem, (*self.key, self.call_s)

    def __call__(self, x: Any) -> float:
        time.sleep(self.call_s)
        return self.value(x)

    def value(self, x: Any) -> float:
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
            return self.value(x) - float(self.function.best_value())
        function, least = instantiate(self.key[0], self.key[2])
        return float(function._evalfull(x)[1] - least)


class SpentError(Exception):
    """A rival has made all its calls, or has reached all targets."""


def population(problem: Problem, machines: int) -> int:
    """The usual one is rounded up to a multiple of the machines, so that none of them is idle."""
    return machines * math.ceil((4 + int(3 * math.log(len(problem.x0)))) / machines)


def noisy_cma(problem: Problem, calls: int, seed: int, machines: int) -> Any:
    """With noise, the best call is only a lucky one. So this returns the mean."""
    import cma

    options = {"seed": seed, "verbose": -9, "popsize": population(problem, machines)}
    search = cma.CMAEvolutionStrategy(problem.x0, SIGMA, options)
    while search.countevals + search.popsize <= calls and max(search.stds) > 1e-10:
        points = search.ask()
        search.tell(points, [problem(point) for point in points])
    return search.mean


def gaps_of_rival(method: str, problem: Problem, budget: int, seed: int, machines: int) -> list[tuple[float, float]]:
    """The calls or seconds spent after each call, and its gap.

    pycma restarts with twice the population, and Optuna has COCO's bounds.
    """
    import cma
    import optuna

    gaps: list[tuple[float, float]] = []
    began_s = time.process_time()

    def f(x: Any) -> float:
        calls = len(gaps) + 1
        spent = time.process_time() - began_s + calls * problem.call_s / machines if problem.call_s else calls
        gaps.append((spent, problem.gap(x)))
        if spent >= budget or gaps[-1][1] < TARGETS[-1]:
            raise SpentError
        return problem.value(x)

    options = {"seed": seed, "verbose": -9, "verb_log": 0}
    with suppress(SpentError):
        if method == "cma":
            cma.fmin2(f, problem.x0, SIGMA, options | {"popsize": population(problem, machines)}, restarts=20)
        elif method == "lq":
            cma.fmin_lq_surr2(f, problem.x0, SIGMA, options, restarts=20)
        else:
            optuna.logging.disable_default_handler()
            study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=seed))
            while True:
                trial = study.ask()
                study.tell(trial, f([trial.suggest_float(f"x{at}", -5, 5) for at in range(len(problem.x0))]))
    return gaps


def minimized(problem: Problem, budget: int, seed: int, hosts: int = 0, **flags: Any) -> Any:
    """The point that rumormill returns. Each of the `hosts` is a process of its own, and joins with a ticket."""
    own: dict[str, Any] = {"workers": 1, "no_page": True}
    run: dict[str, Any] = own | {"sigma": SIGMA, "seed": seed, "seconds" if problem.call_s else "evaluations": budget} | flags
    if not hosts:
        return rumormill.minimize(problem, problem.x0, **run).x
    with TemporaryDirectory() as folder, chdir(folder), ThreadPoolExecutor(hosts) as threads:

        def invite(ticket: str) -> None:
            for friend in range(1, hosts):
                threads.submit(rumormill.minimize, problem, problem.x0, ticket=ticket, data_dir=str(friend), **own)

        return rumormill.minimize(problem, problem.x0, share=True, on_ticket=invite, members=hosts, **run).x


def last_gaps(method: str, problem: Problem, budgets: list[int], flags: dict[str, Any]) -> list[float]:
    """The gap of the returned point with each number of calls."""
    seed, machines = problem.key[2], flags.get("nodes", 1)
    if method == "rumormill":
        return [problem.gap(minimized(problem, calls, seed, **flags)) for calls in budgets]
    if problem.key[0] > 100:
        return [problem.gap(noisy_cma(problem, calls, seed, machines)) for calls in budgets]
    gaps = gaps_of_rival(method, problem, max(budgets), seed, machines)
    return [min(gap for spent, gap in gaps if spent <= budget) for budget in budgets]


def main() -> None:
    method, suite, parameters = sys.argv[1], sys.argv[2], int(sys.argv[3])
    budgets, instances = ([int(number) for number in numbers.split(",")] for numbers in sys.argv[4:6])
    flags: dict[str, Any] = {name: int(value) for name, value in (pair.split("=") for pair in sys.argv[6:])}
    call_ms = flags.pop("ms", 0)
    # A core carries about four nodes, or twelve whose calls sleep. More would mostly wait for each other.
    nodes_per_core = 12 if call_ms else 4
    nodes = max(4, flags.get("hosts", flags.get("nodes", 1)))
    at_once = max(1, (os.cpu_count() or 1) * (nodes_per_core if method == "rumormill" else nodes) // nodes)
    for instance in instances:
        problems = [Problem(number, parameters, instance, call_ms / 1000) for number in FUNCTIONS[suite]]
        with ProcessPoolExecutor(at_once) as processes:
            found = np.array(list(processes.map(partial(last_gaps, method, budgets=budgets, flags=flags), problems)))
        first = np.array([problem.gap(problem.x0) for problem in problems])
        for calls, gaps in zip(budgets, found.T, strict=True):
            score = 100 * np.mean(gaps[:, None] <= TARGETS)
            name = "hosts" if "hosts" in flags else method
            budget = f"{calls} s of {call_ms} ms" if call_ms else calls
            cells = [name, flags.get("hosts", flags.get("nodes", 1)), suite, parameters, budget, instance, f"{score:.1f}"]
            print(*cells, np.sum(gaps > first), " ".join(f"{gap:.1g}" for gap in gaps), sep=",", flush=True)


if __name__ == "__main__":
    main()
