"""`rumormill doctor -- COMMAND` tries a script for a few rounds. This measures it, reports, and ends the script."""

import json
import os
import platform
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

import torch

from ._device import idle_time
from ._fragments import Fragments
from ._member import Member
from ._privacy import is_private
from ._tensors import whole
from ._trainings import Trainings
from ._weights import Weights

# A trial has this number of steps. Slow ones end it after this number of seconds, but not before the fewest steps.
STEPS, SECONDS, STEPS_MIN = 60, 30, 10

# What was checked, whether it is fine, and a sentence.
Finding = tuple[str, bool, str]


class Trial:
    """`path` is the file for the report."""

    def __init__(self, path: str) -> None:
        self.path, self.steps, self.own_s = path, 0, 0.0
        self.began: float | None = None

    def before_step(self, trainings: Trainings, optimizer: Any) -> None:
        with self.timing(trainings):
            trainings.before_step(optimizer)

    def after_step(self, trainings: Trainings, optimizer: Any, loss: Any) -> None:
        with self.timing(trainings):
            trainings.after_step(optimizer, loss)
        if not (training := trainings.present) or trainings.depth:
            return
        # The first step waits for the run to begin.
        self.steps, self.began = self.steps + (self.began is not None), self.began or time.perf_counter()
        is_slow = self.steps >= STEPS_MIN and time.perf_counter() - self.began > SECONDS
        has_arrived = training.member is not None and training.member.has_arrived
        if training.group.share(self.steps >= STEPS or is_slow or has_arrived):
            self.report(trainings)

    @contextmanager
    def timing(self, trainings: Trainings) -> Iterator[None]:
        """Adds up the time of this package's work, without its waits for the node."""

        def now() -> float:
            tensors = trainings.present.weights.trained.values() if trainings.present else ()
            idle = max(map(idle_time, {value.device for value in tensors}), default=time.perf_counter())
            return idle - (trainings.link.waited_s if trainings.link else 0)

        began = now()
        yield
        self.own_s += 0 if self.began is None else now() - began

    def report(self, trainings: Trainings) -> None:
        """Writes the report, and ends this process."""
        if (training := trainings.present) and training.member and not training.weights.is_dropped:
            waited_s = trainings.link.waited_s - training.member.waited_at_start_s if trainings.link else 0
            script_s = time.perf_counter() - (self.began or time.perf_counter()) - self.own_s - waited_s
            findings = [*describe(training.weights), *examine(training.member, training.weights)]
            seconds, length = None, training.member.facts().length
            if self.steps:
                seconds = length and max(script_s, 0) / self.steps * length
                step_ms, added_ms = (1000 * max(seconds, 0) / self.steps for seconds in (script_s, self.own_s))
                text = f"a step takes {step_ms:.1f} ms, and rumormill adds {added_ms:.1f} ms, in {self.steps} steps"
                findings.append(("time", True, text))
            if trainings.link:
                with open(self.path, "w") as file:
                    json.dump({"findings": findings, "seconds": seconds}, file)
            training.group.all(True)
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(0)


def describe(weights: Weights) -> Iterator[Finding]:
    trained = list(weights.trained.values())
    yield "software", True, f"Python {platform.python_version()}, PyTorch {torch.__version__}, {platform.platform()}"
    devices = {
        torch.cuda.get_device_name(own) if own.type == "cuda" else own.type for own in {v.device for v in trained}
    }
    yield "device", True, ", ".join(sorted(devices))
    types = " and ".join(sorted({str(value.dtype).removeprefix("torch.") for value in trained}))
    counts = f"{sum(value.numel() for value in trained):,} trained parameters in {types}"
    yield (
        "model",
        True,
        f"{weights.name}: {counts}, {len(weights.buffers)} buffers, {len(weights.fixed_names)} frozen tensors",
    )


def examine(member: Member, weights: Weights) -> Iterator[Finding]:
    facts = member.facts()
    if wrong := round_trip(weights):
        yield "round trip", False, f"{wrong} comes back with other numbers, so runs would be wrong; please report this"
    else:
        yield "round trip", True, "all weights come back from the device exactly"
    if facts.length is None:
        yield "length", False, "the length of the loop cannot be read; give the run --max-steps"
    else:
        yield "length", True, f"the loop has about {facts.length:,} steps"
    if is_private():
        yield "loss", True, "it stays on this machine, because of Opacus"
    elif facts.sees_loss:
        yield "loss", True, "it is seen"
    else:
        yield "loss", False, "it is not seen, so nothing guards against divergence; call the variable `loss`"
    yield "optimizer", True, f"its steps {facts.orthogonalizing}"
    host, device = (f"{size / 1e6:,.1f} MB" for size in (facts.host_bytes, facts.device_bytes))
    yield "memory", True, f"the node and the script need about {host} more, and the device {device}"


def round_trip(weights: Weights) -> str | None:
    """Merges known numbers in fragments that begin within tensors, and cuts them. Returns a tensor that is wrong."""
    fragments, size = Fragments(weights), weights.starts[-1]
    ends = sorted({0, size // 3, 2 * size // 3, size})
    # Each number type holds these exactly.
    numbers, back = torch.arange(size, device="cpu").remainder_(31).float().add_(1), torch.zeros(size, device="cpu")
    for adds in False, True:
        for span in pairwise(ends):
            fragments.settle()
            for part in fragments.parts(span):
                fragments.merge(part, numbers, adds)
            if finish := fragments.cut(span, back):
                finish()
    for name, (value, sent), own in zip(weights.names, weights.parts(numbers), back.split(weights.sizes), strict=True):
        expected = (2 * sent).to(value.dtype)
        if not torch.equal(whole(value).cpu(), expected) or not torch.equal(own.view(sent.shape), expected.float()):
            return name
    return None
