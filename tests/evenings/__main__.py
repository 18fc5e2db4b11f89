"""Plays evenings of honest friends with real processes, sockets and PyTorch, and checks that joining has cost nobody.

A seed draws 2 to 5 members, their speeds, data, evaluations, checkpoints, late joins and accidents, and the links
(draw.py). check.py says what must hold. Steps are mostly sleep, so several evenings run at once. Exits with 1 if too
few pass, or if any command does not end or loses work.
"""

import argparse
import collections
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from check import Outcome, faults_of_the_run
from draw import Evening, draw
from play import Seen, play

# Scripts need seconds of CPU time to load PyTorch. So evenings start this number of seconds apart, per member.
STAGGER_S = 7

parser = argparse.ArgumentParser("python tests/evenings", description=__doc__)
parser.add_argument("program", type=Path, help="the program rumormill, such as target/release/rumormill")
parser.add_argument("--from", dest="first", type=int, default=0, help="first seed")
parser.add_argument("--seeds", type=int, default=3, help="number of seeds")
parser.add_argument("--only", type=lambda text: list(map(int, text.split(","))), help="these seeds, such as 3,17")
parser.add_argument("--at-once", type=int, default=8, help="evenings that run at the same time; each needs 2 GB")
parser.add_argument("--at-least", type=int, help="number of evenings that must pass; by default all")
args = parser.parse_args()
if min(args.seeds, args.at_once) < 1:
    parser.error("--seeds and --at-once must be at least 1")
if not args.program.is_file():
    parser.error(f"there is no file {args.program}; name the program that `cargo build` has made")
top, stop, starting = Path(tempfile.mkdtemp(prefix="evenings-")), threading.Event(), threading.Lock()
torch.set_num_threads(1)
# The checks share PyTorch's one generator, and must not slow down the evenings that still run.
checker = ThreadPoolExecutor(1, initializer=os.nice, initargs=(19,))
# A shell's background job ignores Ctrl-C, and the members would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def check(evening: Evening, seen: list[Seen]) -> tuple[list[Outcome], list[str]]:
    outcomes = [Outcome(evening, seen, number, args.program.resolve()) for number in range(len(seen))]
    return outcomes, [fault for own in outcomes for fault in own.faults()] + list(faults_of_the_run(seen))


def faults_of(seed: int) -> list[str]:
    """Plays an evening, and prints what came of it. The logs of one that fails stay."""
    evening, folder = draw(seed), top / str(seed)
    starting.acquire()
    threading.Timer(STAGGER_S * len(evening.members), starting.release).start()
    try:
        seen = play(evening, args.program.resolve(), folder, stop)
        outcomes, faults = checker.submit(check, evening, seen).result()
    except TimeoutError as error:
        outcomes, faults = [], [f"start: {error}"]
    lines = [f"{seed} {'FAILS' if faults else 'passes'}: {evening}", "; ".join(map(str, outcomes)), *faults]
    print("\n    ".join(lines), flush=True)
    if not faults:
        shutil.rmtree(folder)
    return faults


began = time.time()
with ThreadPoolExecutor(args.at_once) as evenings:
    try:
        results = list(evenings.map(faults_of, dict.fromkeys(args.only or range(args.first, args.first + args.seeds))))
    finally:
        stop.set()
        evenings.shutdown(cancel_futures=True)
kinds = collections.Counter(kind for faults in results for kind in {fault.split(":")[0] for fault in faults})
print(f"{results.count([])} of {len(results)} evenings pass, in {time.time() - began:.0f} s")
if kinds:
    print(f"evenings with faults: {', '.join(f'{kind} {count}' for kind, count in kinds.items())}; logs are in {top}")
else:
    shutil.rmtree(top)
sys.exit(results.count([]) < (args.at_least or len(results)) or bool(kinds.keys() & {"start", "end", "lost"}))
