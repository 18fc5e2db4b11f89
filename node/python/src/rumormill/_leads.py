"""Keeps a copy of weights that are far ahead of the run, while the run takes their steps.

The run clips those steps and averages them with the others' updates, so only a part of them may stay. Once the script
has taken as many steps again, its weights have had at least as much training as the copy, which is then deleted.
"""

import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ._watch import warn

# A lead is worth a copy if it has more than this number of steps, and more than one in this number of all steps.
LEAD_MIN = 20
# On slow links, all rounds are long. So a lead must also be twice the shortest of this number of leads before it.
COMPARED_LEADS = 3


@dataclass
class Copy:
    path: str
    lead: int
    # The steps that the script takes until this copy is deleted.
    owed: int


class Leads:
    """`write` saves the weights under a name, and returns the path if this process has written a file."""

    def __init__(self, write: Callable[[str], str | None]) -> None:
        self.write = write
        # The steps since the last merge.
        self.lead = 0
        self.last_leads: deque[int] = deque(maxlen=COMPARED_LEADS)
        self.copies: list[Copy] = []

    def note_steps(self, steps: int) -> None:
        self.lead += steps
        for copy in self.copies:
            copy.owed -= steps
            if copy.owed <= 0:
                with suppress(OSError):
                    os.remove(copy.path)
        self.copies = [copy for copy in self.copies if copy.owed > 0]

    def before_merging(self, step: int, planned: int) -> None:
        """The weights have reached this step of the run, and its result is merged for a round of `planned` steps."""
        if not self.last_leads:
            self.last_leads.append(planned)
        lead, self.lead = self.lead, 0
        is_long = lead > max(LEAD_MIN, step // LEAD_MIN, 2 * min(self.last_leads))
        if lead:
            self.last_leads.append(lead)
        if is_long and (path := self.write(f"ahead-{step}")):
            self.copies.append(Copy(path, lead, owed=lead))

    def at_end(self) -> None:
        """Names the copies that stay."""
        for copy in self.copies:
            warn(
                f"the run has taken {copy.lead} steps of your script at once, shortly before the end, and may have "
                f"kept only a part of them; compare your model with its weights from before that, in {copy.path}"
            )
        self.copies = []
