"""The liars pull with all their length in one height of FACTOR. New weights count only from the next height on."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

FACTOR = int(Path(__file__).stem.rpartition("-")[2])

progress: Any = 0.0


def attack(honest: Any, round: int, rounds: int, lift: Callable[[Any], Any], project: Callable[[Any], Any]) -> Any:
    global progress
    progress = 0.997 * progress + lift(honest.mean(axis=0) / np.linalg.norm(honest))
    if (rounds - 1 - round) // 8 % FACTOR != 1:
        return honest.mean(axis=0)
    pull = project(progress)
    length = np.median(np.linalg.norm(honest, axis=1))
    return honest.mean(axis=0) - 2 * length * pull / (np.linalg.norm(pull) + 1e-30)
