"""What must hold for each member of an evening. Each check yields a sentence per fault."""

import functools
import json
import re
import statistics
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import task
import torch
from draw import Evening
from losses import Losses
from play import Seen, read

COUNTED_MIN, POINTS_BELOW_MAX, SLOWDOWN_MAX = 0.9, 1.0, 1.1
# The rounds without steps that the start and the end need, per member.
SPARE_ROUNDS = 20
# A machine that goes off may have this number of steps on their way to the run.
IN_FLIGHT_STEPS = 10
BLAME = re.compile(r".*(?:is left out \w|does not fit|suspected|is excluded).*")
# A script that starts again takes its first step within this number of seconds after it has loaded.
RESTART_MAX_S = 30


@functools.cache
def alone(steps: int, shift: int | None) -> float:
    """The script's accuracy without friends: the mean of three draws of minibatches, whose spread is about 0.2."""

    def accuracy(seed: int) -> float:
        training = task.Training(task.new_model(), steps, seed, shift)
        for step in range(steps):
            training.backward(step)
            training.optimizer.step()
        return task.accuracy(training.model)

    return statistics.mean(accuracy((1 << 40) + draw) for draw in range(3))


def is_in_company(step: dict[str, Any], member: Seen, seen: list[Seen]) -> bool:
    """Whether the run could get a member's step. Any machine that is away may be the one that decides."""
    absences = [seen[0].asleep, *(own.off for own in seen)]
    others_until = max((last for own in seen if own is not member for _, last in own.spans), default=0)
    is_away = any(since < step["at"] < until for since, until in absences)
    return not (is_away or step["is_finished"] or step["at"] > min(others_until, deserted_at(seen)))


def deserted_at(seen: list[Seen]) -> float:
    """The first time at which no script trains. Those that come later may find nobody who decides."""
    until = seen[0].spans[0][1] if seen[0].spans else 0.0
    for first, last in sorted(span for own in seen for span in own.spans):
        if first > until:
            break
        until = max(until, last)
    return until


class Outcome:
    """A member's figures."""

    def __init__(self, evening: Evening, seen: list[Seen], number: int, program: Path) -> None:
        self.member, self.seen, self.name = evening.members[number], seen[number], f"m{number}"
        self.steps = self.seen.steps()
        self.losses = Losses(self.member, self.seen, program)
        is_connected = [is_in_company(step, self.seen, seen) for step in self.steps]
        in_flight = IN_FLIGHT_STEPS if self.seen.off[0] else 0
        self.connected = max(sum(is_connected) - in_flight, 0)
        self.counted = max(credited(own, self.name) for own in seen)
        self.below = self.slowdown = None
        if (kept := self.seen.folder / "model.pt").exists():
            model = task.new_model()
            model.load_state_dict(torch.load(kept))
            self.below = alone(evening.steps, self.member.shift) - task.accuracy(model)
            # Only the last start of a script is timed. Until its first step has ended, it waits for the run.
            first, *others = self.losses.starts[-1].steps
            earlier_s = (first["step"] - 1) * self.member.step_s
            alone_s = sum(own["own_s"] for own in others) + (evening.steps - 1 - len(others)) * self.member.step_s
            # A machine can fall asleep within the optimizer's step, which the script does not time.
            since, until = self.seen.asleep
            awake = next((own for own in others if own["at"] > since), None)
            alone_s += until - since if awake and awake["own_s"] < until - since else 0
            self.slowdown = (earlier_s + kept.stat().st_mtime - first["at"]) / alone_s

    def __str__(self) -> str:
        kept = f", {-self.below:+.1f} points, time x{self.slowdown:.2f}" if self.below is not None else ""
        return f"{self.name}: {self.counted} of {self.connected} steps{kept}"

    def has_excuse(self) -> bool:
        """Whether its script was not meant to keep a model."""
        is_too_late = self.seen.has_missed_all or (self.seen.code == 0 and "is not started again" in self.seen.log())
        return self.seen.is_stopped or is_too_late

    def faults(self) -> Iterator[str]:
        if not int(COUNTED_MIN * self.connected) <= self.counted <= len(self.steps) + SPARE_ROUNDS:
            yield f"steps: {self.counted} of {self.name} count, and it took {self.connected} while it was connected"
        if self.below is not None and self.below > POINTS_BELOW_MAX:
            yield f"model: that of {self.name} is {self.below:.1f} points below its script's alone"
        if self.slowdown is not None and self.slowdown > SLOWDOWN_MAX:
            yield f"time: {self.name} takes {self.slowdown:.2f} times as long as alone"
        if self.seen.code is None:
            yield f"end: the command of {self.name} does not end"
        elif (self.seen.code or self.below is None) and not self.has_excuse():
            yield f"exit: the command of {self.name} exits with {self.seen.code}, or keeps no model"
        for start in self.losses.starts[1:]:
            first = start.steps[0]
            if (waited_s := first["at"] - first["loaded"] - first["own_s"]) > RESTART_MAX_S:
                yield f"restart: {self.name} waits {waited_s:.0f} s for its first step"
        yield from self.losses.faults(self.name)
        for line in BLAME.findall(self.seen.log())[:1]:
            yield f"blame: {self.name} is told: {line:.200}"
        shown = (own for _, view in self.seen.views for own in view["members"])
        for name in {own.get("name") for own in shown if own["state"] in ("suspected", "excluded")}:
            yield f"blame: the page of {self.name} suspects {name}"


def credited(seen: Seen, name: str) -> int:
    """A member's steps in the last table of a node."""
    table: list[dict[str, Any]] = json.loads(read(seen.folder / "node/members.json") or "[]")
    return sum(own.get("steps", 0) for own in table if own.get("name") == name)


def faults_of_the_run(seen: list[Seen]) -> Iterator[str]:
    steps = [own.steps() for own in seen]
    views = [(at, view) for own in seen for at, view in own.views if view.get("steps")]

    def lead(at: float, view: dict[str, Any]) -> int:
        """A step counts a moment before its script notes it."""
        return int(view["steps"]["done"]) - 1 - max(sum(step["at"] <= at for step in own) for own in steps)

    if (most := max((lead(*own) for own in views), default=0)) > 0:
        yield f"lead: the run is {most} steps ahead of the fastest script"
    rounds, taken = max((view["round"] for _, view in views), default=0), sum(map(len, steps))
    if rounds > taken + SPARE_ROUNDS * len(seen):
        yield f"spin: the run has {rounds} rounds for {taken} steps"
