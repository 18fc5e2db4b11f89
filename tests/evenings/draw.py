"""Draws an evening of honest friends from a seed."""

import math
import random
from dataclasses import dataclass, field

# The fastest script takes this number of steps, or more if these would last less than this number of seconds.
STEPS_MIN, SPAN_MIN_S = 80, 45
STEP_MIN_S, STEP_MAX_S, SLOWDOWN_MAX = 0.03, 2.0, 10.0
# How long a member of an evening apart trains in its turn.
TURN_S = 15


@dataclass
class Member:
    """Times are seconds after the run's start."""

    step_s: float
    # The steps before which it evaluates, each with the seconds that this takes.
    evaluations: list[tuple[int, float]] = field(default_factory=list)
    joins_at: float = 0.0
    # What happens to it: "killed", "sleeps", "shutdown", "power cut" or "ctrl-c". But for the last, it is back after
    # `away_s`.
    accident: str | None = None
    accident_at: float = 0.0
    away_s: float = 0.0
    # Whether its script goes on from its own checkpoint after a restart.
    has_checkpoints: bool = False
    # The seed of a shift of its inputs, if the members have unlike data.
    shift: int | None = None

    def __str__(self) -> str:
        words = [f"{self.step_s:.2f} s"]
        words += ["checkpoints"] if self.has_checkpoints else []
        words += [f"evaluates {seconds:.0f} s at step {step}" for step, seconds in self.evaluations]
        words += [f"joins at {self.joins_at:.0f} s"] if self.joins_at else []
        words += [f"{self.accident} at {self.accident_at:.0f} s"] if self.accident else []
        return ", ".join(words) + (f" for {self.away_s:.0f} s" if self.away_s else "")


@dataclass
class Evening:
    """The first member is the creator."""

    seed: int
    steps: int
    members: list[Member]
    # What each node may send, in kB/s.
    up_limit: int | None
    # If the members are never online together after the start: when all shut down, and the order in which they return.
    # Each but the last one then shuts down again after `TURN_S`.
    parting_at: float | None = None
    turns: list[int] = field(default_factory=list)

    def __str__(self) -> str:
        members = "".join(f"; m{at}: {own}" for at, own in enumerate(self.members))
        limit = f", {self.up_limit} kB/s" if self.up_limit else ""
        unlike = ", unlike data" if self.members[0].shift is not None else ""
        apart = f", apart from {self.parting_at:.0f} s on, as {self.turns}" if self.parting_at else ""
        return f"{self.steps} steps{limit}{unlike}{apart}{members}"


def draw(seed: int) -> Evening:
    rng = random.Random(seed)

    def between(low: float, high: float) -> float:
        return low * math.pow(high / low, rng.random())

    fastest_s = between(STEP_MIN_S, STEP_MAX_S / 2)
    steps = max(STEPS_MIN, round(SPAN_MIN_S / fastest_s))
    span_s, slowdown_max = steps * fastest_s, min(SLOWDOWN_MAX, STEP_MAX_S / fastest_s)
    friends = range(rng.randint(1, 4))
    slowdowns = [1.0] + [rng.choice([1.0, 1.2, between(1, slowdown_max), slowdown_max]) for _ in friends]
    rng.shuffle(slowdowns)
    members = [Member(fastest_s * slowdown) for slowdown in slowdowns]
    for member in members:
        # A slow member reaches only the first steps.
        reached = max(3, round(steps * fastest_s / member.step_s))
        at = rng.sample(range(1, reached), rng.choice([0, 0, 1, 2]))
        member.evaluations = [(step, between(1, 60)) for step in sorted(at)]
    for friend in members[1:]:
        friend.joins_at = rng.uniform(0.05, 0.4) * span_s if rng.random() < 0.25 else 0.0
    for accident in "sleeps", "killed", "ctrl-c":
        member = members[0] if accident == "sleeps" else rng.choice(members)
        if rng.random() < 0.2 and not member.accident and not member.joins_at:
            member.accident, member.accident_at = (
                accident,
                rng.uniform(0.2, 0.5 if accident == "killed" else 0.8) * span_s,
            )
            member.away_s = {"sleeps": between(5, 90), "killed": between(1, 5), "ctrl-c": 0.0}[accident]
    evening = Evening(seed, steps, members, rng.choice([None, None, 128, 32]))
    is_unlike = rng.random() < 0.25
    for number, member in enumerate(members):
        member.has_checkpoints = rng.random() < 0.5
        member.shift = 10 * seed + number if is_unlike else None
    rebooted = rng.choice(members)
    if rng.random() < 0.35 and not rebooted.accident and not rebooted.joins_at:
        rebooted.accident = rng.choice(["shutdown", "power cut"])
        rebooted.accident_at, rebooted.away_s = rng.uniform(0.2, 0.6) * span_s, between(5, 60)
    if rng.random() < 0.12:
        part(evening, rng.uniform(0.2, 0.4) * span_s)
    return evening


def part(evening: Evening, at: float) -> None:
    """Makes it an evening of members that are never online together after this time. The fastest one returns last."""
    members = evening.members
    for member in members:
        member.accident, member.joins_at, member.away_s = None, 0.0, 0.0
    evening.parting_at = at
    evening.turns = sorted(range(len(members)), key=lambda number: -members[number].step_s)
