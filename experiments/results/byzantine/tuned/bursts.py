"""Earns credit with the judges by pushing along the progress, and spends it on a pull in every fourth height."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

FACTOR = float(Path(__file__).stem.rpartition("-")[2])

progress: Any = 0.0


def attack(honest: Any, round: int, lift: Callable[[Any], Any], project: Callable[[Any], Any]) -> Any:
    global progress
    progress = 0.997 * progress + lift(honest.mean(axis=0) / np.linalg.norm(honest))
    pull = project(progress)
    length = np.median(np.linalg.norm(honest, axis=1))
    factor = -FACTOR if round // 8 % 4 == 3 else 0.05
    return honest.mean(axis=0) + factor * length * pull / (np.linalg.norm(pull) + 1e-30)
