"""What a script is told about its place in the run."""

import sys

from ._generators import warn_of_unseeded
from ._length import Length
from ._privacy import WARNING as PRIVACY_WARNING
from ._privacy import is_private
from ._watch import Seeds, warn

# A script that comes after this number of the run's steps is told that its schedule begins anew.
LATE_STEPS = 100
# A script that has less than this part of the run's steps at its end is told so.
BEHIND = 0.75


def note(text: str) -> None:
    print(f"note: {text}", file=sys.stderr)


def tell_of_given_seeds() -> None:
    if Seeds.are_given() and not Seeds.has_told:
        Seeds.has_told = True
        note(
            "each member draws other random numbers since its first training. If your script splits its rows anew at "
            "random, set a seed before that"
        )


def warn_at_start() -> None:
    warn_of_unseeded()
    warn(PRIVACY_WARNING if is_private() else None)


def tell_if_late(run_steps: int) -> None:
    if run_steps >= LATE_STEPS:
        note(
            f"the run is at step {run_steps}; your script begins its own schedule, unless it resumes from a checkpoint "
            "or follows `run.step`"
        )


def tell_if_cut_short(length: Length, run_steps: int) -> None:
    """A model learns mostly from its fastest members. No node can measure what that means for a slow one's data."""
    if length.left and not length.phase and length.position < BEHIND * run_steps:
        note(
            f"your script has taken {length.position} steps, and the fastest one {run_steps}, so the model has learned "
            "less from your data. If these differ from the others', it may be worse for you than training alone"
        )


class StepsAfterEnd:
    """Counts the steps that a script takes after the run's end. They are undone."""

    def __init__(self) -> None:
        self._count = 0

    def add(self, steps: int, run_steps: int) -> None:
        if steps and not self._count:
            warn(
                f"the run has ended after {run_steps} steps, and your script's further steps leave the model as it is. "
                "That is usual for a slow or late member. Otherwise, give the run a higher --max-steps, or none"
            )
        self._count += steps

    def report(self) -> None:
        if self._count > 1:
            warn(f"{self._count} steps of your script came after the run's end, and have changed nothing")
        self._count = 0
