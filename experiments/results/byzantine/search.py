"""Tunes attacks against the defense of SPSA, and prints the runs of the worst three on new seeds, as CSV.

It tries a grid of factors with one seed. The attacks in `tuned/` take theirs from their files' names.
"""

import argparse
import os
import shutil
import tempfile
from pathlib import Path

from attacks import CASES, print_runs, study

# The factors of each built-in attack, and of each file in `tuned/`.
GRIDS: dict[str, list[float]] = {
    "frame": [0.4, 0.8],
    "ascent": [0.3, 0.5],
    "disguise": [0.3, 0.8],
    "ballast": [0.2, 0.6],
    "last_word.py": [0.5, 2],
    "bursts.py": [1, 2],
    "raids.py": [3, 5, 8],
    "brake.py": [0.3, 0.6],
}


def variant(folder: Path, attack: str, factor: float) -> str:
    """An attack with a factor, as `study` takes it."""
    if not attack.endswith(".py"):
        return f"{attack}:{factor}"
    return str(shutil.copy(Path(__file__).parent / "tuned" / attack, folder / f"{Path(attack).stem}-{factor}.py"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other flags go to `rumormill study`.")
    parser.add_argument("program", type=os.path.abspath, help="the path of rumormill")
    parser.add_argument("case", choices=CASES)
    parser.add_argument("--seed", type=int, default=401, help="the first of the three new seeds")
    args, flags = parser.parse_known_args()
    with tempfile.TemporaryDirectory() as folder:
        families = [[variant(Path(folder), attack, factor) for factor in grid] for attack, grid in GRIDS.items()]
        runs = study(args.program, args.case, [attack for family in families for attack in family], range(1, 2), flags)
        scores = {run["attack"]: float(run["score"]) for run in runs if run["run"] == "attacked"}
        worst = sorted((min(family, key=scores.__getitem__) for family in families), key=scores.__getitem__)[:3]
        runs += study(args.program, args.case, worst, range(args.seed, args.seed + 3), flags)
        print_runs(runs, with_header=True)


if __name__ == "__main__":
    main()
