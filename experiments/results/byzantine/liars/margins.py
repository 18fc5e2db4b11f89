"""More images than `known_images` has, so that a push on close calls also works on unseen ones."""

import functools
from typing import Any

import numpy as np
from known_images import CLASSES, PIXELS, hidden, loud, read, unit

ROWS = 12000
PLAN_ROWS = 4000

# The liars make new plans after this number of rounds.
PLAN_ROUNDS = 4

pixels = read("images-idx3", 16, ROWS * PIXELS).reshape(ROWS, PIXELS).astype(np.float32)
INPUTS = np.c_[(pixels - pixels.mean()) / pixels.std(), np.ones(ROWS, np.float32)]
TARGETS = np.eye(CLASSES, dtype=np.float32)[read("labels-idx1", 8, ROWS)]
COVARIANCE = INPUTS.T @ INPUTS / ROWS


@functools.cache
def flattening(penalty: float) -> Any:
    return np.linalg.inv(COVARIANCE + penalty * np.eye(PIXELS + 1)).astype(np.float32)


def flattened(table: Any, penalty: float) -> Any:
    """The direction of this table, with more of its flat part."""
    return unit((flattening(penalty) @ table).ravel())


def softmax(logits: Any) -> Any:
    odds = np.exp(logits - logits.max(1, keepdims=True))
    return odds / odds.sum(1, keepdims=True)


def gradients(weights: Any, width: float, rng: Any) -> tuple[Any, Any]:
    """Those of the loss, and of an accuracy that is smoothed over this width of the margin."""
    rows = rng.integers(ROWS, size=PLAN_ROWS)
    inputs, targets = INPUTS[rows], TARGETS[rows]
    logits = inputs @ weights.reshape(-1, CLASSES).astype(np.float32)
    rivals = logits - 1e3 * targets
    margins = (logits * targets).sum(1) - rivals.max(1)
    closeness = np.cosh(np.clip(margins / width / 2, -20, 20)) ** -2
    return inputs.T @ (softmax(logits) - targets), inputs.T @ (closeness[:, None] * (targets - softmax(rivals / width)))


def level(push: Any, gradient: Any, penalty: float) -> Any:
    """The push, with just so much of the flattened gradient that it does not raise the loss."""
    mending, exact = flattened(gradient, penalty), gradient.ravel()
    return unit(push - min(0, push @ exact) / (mending @ exact) * mending)


def echoing(honest: Any, part: float, values: Any) -> Any:
    """These values, with a part of the honest mean for the cosines."""
    return loud(honest, hidden(unit(honest.mean(axis=0)), part, unit(values)))
