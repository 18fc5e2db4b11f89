"""Tries all attacks on SPSA with one seed, and repeats the worst four with two more. It prints the runs as CSV."""

import argparse
import csv
import os
import subprocess
import sys
import tempfile
from pathlib import Path

ATTACKS = (
    "sign-flip scaled-sign-flip zero random largest-opposing foe alie label-flip mimic stale drift sleeper clique mirror push"
)

# The number of nodes and of liars, the graph, and the probes per round if they are fixed.
CASES = {
    f"{nodes}-{family}-{probes or 'full'}": (nodes, liars, family, probes)
    for nodes, liars in [(7, 2), (10, 3), (19, 6), (40, 13)]
    for family in ["ring", "complete"]
    for probes in [96, None]
}

COLUMNS = "case run attack seed end score liars_rounds_left_out honest_rounds_left_out"

Row = dict[str, str]


def study(program: str, case: str, attacks: list[str], seeds: range, flags: list[str]) -> list[Row]:
    """The runs of one study."""
    nodes, liars, family, probes = CASES[case]
    with tempfile.TemporaryDirectory() as folder:
        command = [program, "study", f"--out={folder}/study", "--shards=iid", f"--attacks={','.join(attacks)}"]
        command += [f"--nodes={nodes}", f"--liars={liars}", f"--family={family}", f"--seed={seeds[0]}", f"--seeds={len(seeds)}"]
        command += [f"--probes={probes}"] if probes else []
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
    parser.add_argument("--files", nargs="+", default=[], help="attacks in Python, which are tried as well")
    parser.add_argument("--seed", type=int, default=41, help="the first of the three seeds")
    args, flags = parser.parse_known_args()
    for case in args.cases:
        runs = study(args.program, case, args.attacks + args.files, range(args.seed, args.seed + 1), flags)
        attacked = sorted((run for run in runs if run["run"] == "attacked"), key=lambda run: float(run["score"]))
        worst = [run["attack"] for run in attacked[:4]]
        runs += study(args.program, case, worst, range(args.seed + 1, args.seed + 3), flags)
        print_runs(runs, with_header=case == args.cases[0])


if __name__ == "__main__":
    main()
