"""MeZO (Malladi et al. 2023) and FZOO (Dang et al. 2025) on all parameters, written from the papers.

    python mezo_fzoo.py MODEL TASK mezo --rates 3e-6 1e-5 3e-5 --trial 50 --seconds 200

Each learning rate trains for the time of a trial. The one with the lowest loss on other training rows goes on, and only its own
time counts. To favor the rivals, directions are slices of one table of noise, and the rows of a minibatch have about the same
length. It prints CSV.
"""

import argparse
import copy
import random
import resource
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch_tasks import Row, Task

EPSILON = 1e-3
FZOO_PROBES = 8

Loss = Callable[[], float]


class Directions:
    def __init__(self, parameters: list[torch.Tensor], are_signs: bool) -> None:
        self.parameters = parameters
        self.noise = torch.randn(max(parameter.numel() for parameter in parameters) + 2**22)
        if are_signs:
            self.noise.sign_()

    def move(self, seed: int, distance: float) -> None:
        starts = random.Random(seed)
        for parameter in self.parameters:
            start = starts.randrange(len(self.noise) - parameter.numel())
            parameter.add_(self.noise[start : start + parameter.numel()].view_as(parameter), alpha=distance)


def mezo(directions: Directions, loss: Loss, rate: float) -> int:
    """Takes a step, and returns its number of forward passes."""
    seed = random.getrandbits(64)
    directions.move(seed, EPSILON)
    above = loss()
    directions.move(seed, -2 * EPSILON)
    gradient = (above - loss()) / (2 * EPSILON)
    directions.move(seed, EPSILON - rate * gradient)
    return 2


def fzoo(directions: Directions, loss: Loss, rate: float) -> int:
    seeds = [random.getrandbits(64) for _ in range(FZOO_PROBES)]
    center, losses = loss(), []
    for seed in seeds:
        directions.move(seed, EPSILON)
        losses.append(loss())
        directions.move(seed, -EPSILON)
    deviation = torch.tensor(losses).std().item()
    for seed, probed in zip(seeds, losses, strict=True):
        directions.move(seed, -rate * (probed - center) / (FZOO_PROBES * deviation))
    return 1 + FZOO_PROBES


@dataclass
class Run:
    rate: float
    seconds: float = 0.0
    passes: int = 0


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("model")
parser.add_argument("task")
parser.add_argument("method", choices=["mezo", "fzoo"])
parser.add_argument("--rates", type=float, nargs="+", required=True)
parser.add_argument("--trial", type=float, required=True, help="the seconds for each learning rate")
parser.add_argument("--seconds", type=float, required=True)
parser.add_argument("--passes", type=int, default=0, help="also report the run after this number of forward passes")
parser.add_argument("--batch", type=int, default=16)
args = parser.parse_args()

torch.manual_seed(1)
task = Task(args.model, args.task)
validation = task.train[: 8 * args.batch]
rows = sorted(task.train[len(validation) :], key=lambda row: len(row.tokens) + random.Random(str(row)).random())
directions = Directions(list(task.model.parameters()), are_signs=args.method == "fzoo")
step = {"mezo": mezo, "fzoo": fzoo}[args.method]


def train(run: Run, is_done: Callable[[], bool]) -> None:
    while not is_done():
        began, start = time.perf_counter(), random.randrange(len(rows) - args.batch)
        batch: list[Row] = rows[start : start + args.batch]
        run.passes += step(directions, lambda: task.loss(batch).item(), run.rate)  # noqa: B023
        run.seconds += time.perf_counter() - began


def report(run: Run, split: str) -> float:
    loss, accuracy = task.quality(validation if split == "validation" else task.test)
    print(f"{args.task},{args.method},{run.rate},{run.seconds:.0f},{run.passes},{split},{loss:.4f},{accuracy:.1f}", flush=True)
    return loss


def trial(rate: float) -> tuple[float, Run]:
    run = Run(rate)
    random.seed(1)
    task.model.load_state_dict(weights[0])
    train(run, lambda: run.seconds >= args.trial)
    weights[rate] = copy.deepcopy(task.model.state_dict())
    return report(run, "validation"), run


step(directions, lambda: task.loss(rows[len(rows) // 2 :][: args.batch]).item(), 0)
print(f"a step needs {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 // 10**6} MB", file=sys.stderr)
weights = {0.0: copy.deepcopy(task.model.state_dict())}
_, best = min(map(trial, args.rates), key=lambda result: result[0])
task.model.load_state_dict(weights[best.rate])
train(best, lambda: best.seconds >= args.seconds or 0 < args.passes <= best.passes)
report(best, "held-out")
if best.seconds < args.seconds or best.passes < args.passes:
    train(best, lambda: best.seconds >= args.seconds and best.passes >= args.passes)
    report(best, "held-out")
