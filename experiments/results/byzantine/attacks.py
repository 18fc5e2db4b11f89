"""Tries all attacks on SPSA with one seed, and repeats the worst four with two more. It prints the runs as CSV."""

import argparse
import csv
import os
import subprocess
import sys
import tempfile
from pathlib import Path

ATTACKS = """sign-flip foe alie label-flip mimic random clique mirror frame turncoat relapse push inflate shrink rattle two-friends
undertow anchor anchor:0.25 ambush credit pump sway turns scapegoat ballast ascent ascent:0.4 disguise"""

# The files in `liars/`. They need softmax regression on the images that the variable IMAGES names.
FILES = "exact_ascent steady unlearn two_victims edge trap steer heist swell blur recall buzzer tip feedback"

# The number of nodes and of liars, and the flag for their shards.
SIZES = {"7": (7, 2), "10": (10, 3), "3of16": (16, 3), "5of16": (16, 5), "40": (40, 13), "10of64": (64, 10), "12of64": (64, 12)}
CASES = {
    f"{name}-{shards}": (nodes, liars, "--shards=iid" if shards == "iid" else f"--dirichlet={shards}")
    for name, (nodes, liars) in SIZES.items()
    for shards in ["iid", "1", "0.1"]
}

COLUMNS = "case run attack seed end score liars_rounds_left_out honest_rounds_left_out"

Row = dict[str, str]


def study(program: str, case: str, attacks: list[str], seeds: range, flags: list[str]) -> list[Row]:
    """The runs of one study."""
    nodes, liars, shards = CASES[case]
    with tempfile.TemporaryDirectory() as folder:
        command = [program, "study", f"--out={folder}/study", shards, f"--attacks={','.join(attacks)}"]
        command += [f"--nodes={nodes}", f"--liars={liars}", "--family=ring", f"--seed={seeds[0]}", f"--seeds={len(seeds)}"]
        subprocess.run([*command, *flags], check=True, stdout=subprocess.DEVNULL)
        with Path(folder, "study", "runs.csv").open() as file:
            return [{**run, "case": case} for run in csv.DictReader(file)]


def print_runs(runs: list[Row], with_header: bool) -> None:
    table = csv.DictWriter(sys.stdout, COLUMNS.split(), lineterminator="\n", extrasaction="ignore")
    if with_header:
        table.writeheader()
    table.writerows({**run, "attack": Path(run["attack"]).name} for run in runs)
    sys.stdout.flush()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other flags go to `rumormill study`.")
    parser.add_argument("program", type=os.path.abspath, help="the path of rumormill")
    parser.add_argument("cases", nargs="+", choices=CASES)
    parser.add_argument("--attacks", nargs="+", default=ATTACKS.split())
    parser.add_argument("--files", action="store_true", help="also try the attacks in liars/")
    parser.add_argument("--seed", type=int, default=401, help="the first of the three seeds")
    parser.add_argument("--repeated", type=int, default=4, help="the number of attacks that get three seeds")
    args, flags = parser.parse_known_args()
    if args.files:
        args.attacks += [str(Path(__file__).resolve().parent / "liars" / f"{name}.py") for name in FILES.split()]
    for case in args.cases:
        runs = study(args.program, case, args.attacks, range(args.seed, args.seed + 1), flags)
        attacked = sorted((run for run in runs if run["run"] == "attacked"), key=lambda run: float(run["score"]))
        worst = [run["attack"] for run in attacked[: args.repeated]]
        runs += study(args.program, case, worst, range(args.seed + 1, args.seed + 3), flags)
        print_runs(runs, with_header=case == args.cases[0])


if __name__ == "__main__":
    main()
