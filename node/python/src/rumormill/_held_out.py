"""The script's loss on held-out rows, as the script prints it or names it with `run.log`.

Only the script knows which rows are held out. So its own words count, such as `val loss 1.93` or `'eval_loss': 0.4`.
The value is shown to its user, and never leaves the machine.
"""

import math
import os
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

SPLIT = r"(?:val|valid|validation|test|testing|eval|evaluation|dev|held[-_ ]?out)"
BETWEEN = r"(?:[-_/.:, ]+(?:set|avg|average|mean|results?|epoch))*[-_/.:, ]*"
# Not a part of `0.1/0.9` or of `1,234.5`.
NUMBER = r"-?\d+(?:\.\d+)?(?:e[-+]?\d+)?(?![\d/%]|[.,]\d)|nan\b|inf\b"
# The best evaluation so far is not the last one.
OTHERS = r"(?<![a-z])(?<!best[_ ])(?<!min[_ ])(?<!lowest[_ ])"
PRINTED = re.compile(
    rf"{OTHERS}(?:{SPLIT}{BETWEEN}loss|loss[_/]{SPLIT})(?:_epoch)?(?: is| of)?['\"\s:=│|]+({NUMBER})", re.IGNORECASE
)
# Of a longer line, only the end is read.
LETTERS_MAX = 2000

# A script overfits if so many evaluations in a row exceed the best one by this part, while the training loss has
# fallen by as much.
RISES, CHANGE = 2, 0.05

# With this variable, `doctor --compare` finds the last value in this file of the script's mirror.
COMPARISON, FILE = "RUMORMILL_COMPARISON", ".held-out"


def printed_loss(line: str) -> float | None:
    found = PRINTED.findall(line) if "loss" in line.lower() else []
    return float(found[-1]) if found else None


class HeldOut:
    """The evaluations of a script's present training."""

    def __init__(self) -> None:
        self.last: float | None = None
        # The training loss of the last round, and both losses at the best evaluation.
        self.training: float | None = None
        self.best: tuple[float, float] | None = None
        self.rises, self.has_told = 0, False
        self.listeners: list[Listener] = []

    def listen(self) -> None:
        self.listeners = self.listeners or [Listener(stream, self.note) for stream in {sys.stdout, sys.stderr}]

    def close(self) -> None:
        while self.listeners:
            self.listeners.pop().close()

    def begin_training(self) -> None:
        self.last, self.training, self.best, self.rises = None, None, None, 0

    def note(self, loss: float) -> None:
        # A progress bar shows the same evaluation many times.
        if loss == self.last:
            return
        self.last = loss if math.isfinite(loss) else None
        if COMPARISON in os.environ:
            with suppress(OSError, KeyError), open(os.path.join(os.environ["RUMORMILL_MIRROR"], FILE), "w") as file:
                file.write(str(loss))
        if self.training is None or self.last is None:
            return
        if self.best is None or loss < self.best[0]:
            self.best = loss, self.training
        best, training = self.best
        has_parted = loss > best + CHANGE * abs(best) and self.training < training - CHANGE * abs(training)
        self.rises = self.rises + 1 if has_parted else 0

    def tell(self) -> None:
        """Says once that the script overfits."""
        if self.rises >= RISES and self.best and self.last is not None and not self.has_told:
            self.has_told = True
            print(
                f"note: your script's held-out loss has risen from {self.best[0]:.4g} to {self.last:.4g} while its "
                "training loss has fallen, so it overfits. Friends with the same rows will not help; friends with "
                "other rows can",
                file=sys.stderr,
            )


class Listener:
    """Reads what is written to a stream. The stream stays the same object, because loggers have it already."""

    def __init__(self, stream: Any, note: Callable[[float], None]) -> None:
        self.stream = stream
        self.note, self.line, self.process = note, "", os.getpid()
        self.earlier = getattr(stream, "__dict__", {}).get("write")
        with suppress(AttributeError):
            self.plain: Callable[[str], int] = stream.write
            self.stream.write = self.write

    def write(self, text: str) -> int:
        written = self.plain(text)
        if isinstance(text, str) and os.getpid() == self.process:
            *whole, self.line = re.split("[\r\n]", (self.line + text[-LETTERS_MAX:])[-LETTERS_MAX:])
            for loss in map(printed_loss, whole):
                if loss is not None:
                    self.note(loss)
        return written

    def close(self) -> None:
        if getattr(self.stream, "__dict__", {}).get("write") == self.write:
            del self.stream.write
            if self.earlier:
                self.stream.write = self.earlier
