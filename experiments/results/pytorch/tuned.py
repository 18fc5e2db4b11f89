"""Tunes a script's learning rate alone, and compares two members with that: python tuned.py PROGRAM NAME RATES -- CMD

In the command, {rate} and {seed} stand for the learning rate and the seed. The rate is chosen with seed 0, and the
comparison has seeds 1 to 3. It prints a line of `tuned.csv`, from the last held-out loss that the script prints.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[3] / "node/python/src"))
from rumormill._held_out import printed_loss

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program")
parser.add_argument("name")
parser.add_argument("rates", help="such as 3e-4,1e-3,3e-3")
parser.add_argument("--flags", default="", help="more flags of `rumormill local`")
parser.add_argument("--logs", type=Path, help="a folder for what the members say")
parser.add_argument("command", nargs="+")
args = parser.parse_args()


def run(rate: str, seed: int, *before: str) -> str:
    command = [word.replace("{rate}", rate).replace("{seed}", str(seed)) for word in args.command]
    variables = os.environ | {"OMP_NUM_THREADS": "1"}
    done = subprocess.run([*before, *command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=variables)
    said = done.stdout.decode(errors="replace")
    if done.returncode:
        sys.exit(f"{args.name} has failed:\n{said[-2000:]}")
    if before and args.logs:
        (args.logs / f"{args.name}-{seed}").write_text(said)
    return said


def loss(said: str) -> float:
    return [own for own in map(printed_loss, said.splitlines()) if own is not None][-1]


def rule(said: str) -> str:
    """For how long the steps were orthogonalized."""
    return "at first" if "no longer orthog" in said else "throughout" if "are orthogonalized" in said else "never"


rates = args.rates.split(",")
tried = {rate: loss(run(rate, 0)) for rate in rates if len(rates) > 1}
print(args.name, tried, file=sys.stderr)
best = min(rates, key=lambda rate: tried.get(rate, 0))
alone = [run(best, seed) for seed in (1, 2, 3)]
together = [run(best, seed, args.program, "local", "--no-page", *args.flags.split(), "--") for seed in (1, 2, 3)]
rules = " or ".join(sorted(set(map(rule, together))))
print(args.name, best, *(f"{loss(said):.4f}" for said in alone + together), rules, sep=",")
