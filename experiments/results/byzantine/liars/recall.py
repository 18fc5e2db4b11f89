"""Swells, and then gets caught, so that the run takes back help that the model rests on."""

from typing import Any

import swell
from known_images import ROWS, Transform, gradient, loud

# The liars climb the loss in this number of last rounds.
LAST_ROUNDS = 90


def attack(honest: Any, round: int, rounds: int, weights: Any, project: Transform, rng: Any) -> Any:
    if round < rounds - LAST_ROUNDS:
        return swell.attack(honest, weights, project, rng)
    return loud(honest, -project(gradient(weights, rng.integers(ROWS, size=swell.HELP_ROWS))))
