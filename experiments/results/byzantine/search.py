"""Tunes attacks against the defense of SPSA, and prints the runs of each one's worst factors on new seeds, as CSV.

It tries a grid of factors with one seed, and the worst two of each attack with two more.
"""

import argparse
import os
import statistics
import tempfile
from itertools import product
from pathlib import Path

from attacks import CASES, Row, print_runs, study

# `clique(honest, k)` is the built-in attack of that name, for two liars.
TEMPLATE = """
def clique(honest, k):
    return honest[2:].mean(0) - k * honest[:2].mean(0)

def attack(honest, round):
    return 5 * ({formula})
"""

# What a liar sends, and the grid of each factor. While it earns trust, it copies one member, which adds the least.
FORMULAS: dict[str, tuple[str, list[list[float]]]] = {
    "frame": ("honest[1:].mean(0) - {} * honest[0]", [[0.3, 0.6, 1, 2]]),
    "please": ("honest[:{0}].mean(0) - {1} * honest[{0}:].mean(0)", [[1, 2], [0.4, 0.7, 1.2]]),
    "turncoat": ("clique(honest, {}) if round >= {} else honest[0]", [[1.2, 1.8, 3], [40, 90, 140]]),
    "relapse": ("clique(honest, {0}) if round % {1} < {1} * {2} else honest[0]", [[4], [4, 24, 64, 100], [0.25, 0.5]]),
}

BUILT_IN = ["push", "inflate", "shrink", "rattle"]
BUILT_IN_FACTORS = [0.3, 0.6, 1, 2]


def candidates(folder: Path) -> list[list[str]]:
    """The variants of each attack, as `study` takes them."""
    families = [[f"{name}:{factor}" for factor in BUILT_IN_FACTORS] for name in BUILT_IN]
    for name, (formula, grids) in FORMULAS.items():
        families.append([])
        for factors in product(*grids):
            path = folder / f"{name}-{'-'.join(map(str, factors))}.py"
            path.write_text(TEMPLATE.format(formula=formula.format(*factors)))
            families[-1].append(str(path))
    return families


def mean_score(runs: list[Row], attack: str) -> float:
    return statistics.mean(float(run["score"]) for run in runs if (run["run"], run["attack"]) == ("attacked", attack))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other flags go to `rumormill study`.")
    parser.add_argument("program", type=os.path.abspath, help="the path of rumormill")
    parser.add_argument("case", choices=CASES)
    parser.add_argument("--seed", type=int, default=41, help="the first of the three new seeds")
    args, flags = parser.parse_known_args()
    with tempfile.TemporaryDirectory() as folder:
        families = candidates(Path(folder))
        runs: list[Row] = []
        for seeds, kept in [(range(1, 2), 2), (range(2, 4), 1)]:
            runs += study(args.program, args.case, [attack for family in families for attack in family], seeds, flags)
            families = [sorted(family, key=lambda attack: mean_score(runs, attack))[:kept] for family in families]
        worst = [family[0] for family in families]
        print_runs(study(args.program, args.case, worst, range(args.seed, args.seed + 3), flags), with_header=True)


if __name__ == "__main__":
    main()
