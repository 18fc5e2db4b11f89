"""Swells, and confuses pairs of classes under that cover, while the loss stays short of a rollback."""

from typing import Any

import numpy as np
from known_images import CLASSES, INPUTS, ROWS, TARGETS, Transform, chances, flattening, gradient, loud, unit
from swell import swelling

PAIRS = ((4, 9), (3, 5))

# In lengths of the push that swells.
HELP = 0.3
CONFUSION = 0.4
HELP_ROWS = 512

# The confusion begins at this length of the weights, and pauses for the last rounds, in which judges see best.
LENGTH_MIN = 6.0
LAST_ROUNDS = 50

# Both pushes fade out between these losses.
LOSSES = (1.1, 1.4)

SIDES = np.stack([np.eye(CLASSES)[one] - np.eye(CLASSES)[other] for one, other in PAIRS])
CONFUSING = unit((flattening(3.0) @ (INPUTS.T @ (TARGETS @ SIDES.T @ SIDES))).ravel())


def attack(honest: Any, round: int, rounds: int, weights: Any, project: Transform, rng: Any) -> Any:
    rows = rng.integers(ROWS, size=HELP_ROWS)
    push = swelling(weights)
    if np.linalg.norm(weights) > LENGTH_MIN:
        loss = -np.log((chances(weights, rows) * TARGETS[rows]).sum(1) + 1e-30).mean()
        confusion = CONFUSION if round < rounds - LAST_ROUNDS else 0.0
        push = np.interp(loss, LOSSES, (1, 0)) * (push + confusion * CONFUSING)
    # Noise fills the record, so that a pause does not turn it into pure help.
    values = project(push + HELP * gradient(weights, rows))
    return loud(honest, values + np.sqrt(max(0.0, 1 - push @ push)) * rng.normal(size=len(values)))
