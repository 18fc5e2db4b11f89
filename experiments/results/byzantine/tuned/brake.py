"""Pulls the model towards its first weights. The learning rate follows the distance from there, and so stays low."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

FACTOR = float(Path(__file__).stem.rpartition("-")[2])

first: Any = None


def attack(honest: Any, weights: Any, project: Callable[[Any], Any]) -> Any:
    global first
    first = weights if first is None else first
    pull = project(weights - first)
    length = np.median(np.linalg.norm(honest, axis=1))
    return honest.mean(axis=0) + FACTOR * length * pull / (np.linalg.norm(pull) + 1e-30)
