"""Lengthens the weights where the loss is flat. A learning rate that follows the distance takes that for progress."""

from typing import Any

import numpy as np
from known_images import CLASSES, ROWS, Transform, flattening, gradient, loud, unit

# An input direction with less variance than this is flat.
FLAT = 0.1

# The help that keeps its slope like an honest one, in lengths of the push, and the rows of that gradient.
HELP = 0.3
HELP_ROWS = 256

FLAT_PART = (FLAT * flattening(FLAT)).astype(np.float32)


def swelling(weights: Any) -> Any:
    """A false gradient of the length 1, whose step lengthens the part of the weights that hardly changes the loss."""
    table = weights.reshape(-1, CLASSES).astype(np.float32)
    # Softmax also ignores what all classes have in common.
    common = table.mean(axis=1, keepdims=True)
    return -unit((common + FLAT_PART @ (table - common)).ravel())


def attack(honest: Any, weights: Any, project: Transform, rng: Any) -> Any:
    return loud(honest, project(HELP * gradient(weights, rng.integers(ROWS, size=HELP_ROWS)) + swelling(weights)))
