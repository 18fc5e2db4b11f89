"""Keeps a copy of weights that are far ahead of the run, while the run takes their steps.

The run clips those steps and averages them with the others' updates, so only a part of them may stay. Once the script
has taken as many steps again, its weights have had at least as much training as the copy, which is then deleted.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ._watch import warn

# A lead is copied if more than this number of its steps are at stake, and more than one in this number of all steps.
LEAD_MIN = 20


@dataclass
class Copy:
    path: str
    steps: int
    # The steps that the script takes until this copy is deleted.
    owed: int


class Leads:
    """`write` saves the weights under a name, and returns the path if this process has written a file."""

    def __init__(self, write: Callable[[str], str | None]) -> None:
        self.write = write
        # The steps since the last merge, and the most that its round has planned.
        self.lead, self.planned = 0, 0
        self.copies: list[Copy] = []

    def note_steps(self, steps: int) -> None:
        self.lead += steps
        for copy in self.copies:
            copy.owed -= steps
            if copy.owed <= 0:
                with suppress(OSError):
                    os.remove(copy.path)
        self.copies = [copy for copy in self.copies if copy.owed > 0]

    def before_merging(self, step: int, evenness: float) -> None:
        """The weights have reached this step of the run. An average of even members costs none of them much."""
        lead, self.lead = self.lead, 0
        at_stake = lead if lead > self.planned else int(lead * (1 - evenness))
        if at_stake > max(LEAD_MIN, step // LEAD_MIN) and (path := self.write(f"ahead-{step}")):
            self.copies.append(Copy(path, at_stake, owed=at_stake))

    def at_end(self) -> None:
        """Names the copies that stay."""
        for copy in self.copies:
            warn(
                f"shortly before the end, the run has clipped or averaged {copy.steps} steps of your script at once; "
                f"compare your model with its weights from before that, in {copy.path}"
            )
        self.copies = []
