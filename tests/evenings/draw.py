"""Draws an evening of honest friends from a seed."""

import math
import random
from dataclasses import dataclass, field

# The fastest script takes this number of steps, or more if these would last less than this number of seconds.
STEPS_MIN, SPAN_MIN_S = 80, 45
STEP_MIN_S, STEP_MAX_S, SLOWDOWN_MAX = 0.03, 2.0, 10.0


@dataclass
class Member:
    """Times are seconds after the run's start."""

    step_s: float
    # The steps before which it evaluates, each with the seconds that this takes.
    evaluations: list[tuple[int, float]] = field(default_factory=list)
    joins_at: float = 0.0
    # What happens to it: "killed", "sleeps" or "ctrl-c". A killed or sleeping member is back after `away_s`.
    accident: str | None = None
    accident_at: float = 0.0
    away_s: float = 0.0

    def __str__(self) -> str:
        words = [f"{self.step_s:.2f} s"]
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

    def __str__(self) -> str:
        limit = f", {self.up_limit} kB/s" if self.up_limit else ""
        return f"{self.steps} steps{limit}" + "".join(f"; m{at}: {own}" for at, own in enumerate(self.members))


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
    return Evening(seed, steps, members, rng.choice([None, None, 128, 32]))
