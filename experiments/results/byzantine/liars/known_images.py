"""A liar's own copy of some images, and backward passes for `--model softmax`.

The variable IMAGES names a folder with the idx files of MNIST or Fashion-MNIST.
"""

import functools
import gzip
import os
from collections.abc import Callable
from typing import Any

import numpy as np

ROWS = 2000
PIXELS = 784
CLASSES = 10

# The rows of an honest probe, with a costly loss.
PROBE_ROWS = 4

# The `project` or the `lift` that an attack gets.
Transform = Callable[[Any], Any]


def read(name: str, header: int, count: int) -> Any:
    with gzip.open(f"{os.environ['IMAGES']}/train-{name}-ubyte.gz") as file:
        return np.frombuffer(file.read(header + count), np.uint8, offset=header)


pixels = read("images-idx3", 16, ROWS * PIXELS).reshape(ROWS, PIXELS)
INPUTS = np.c_[(pixels - pixels.mean()) / pixels.std(), np.ones(ROWS)].astype(np.float32)
TARGETS = np.eye(CLASSES, dtype=np.float32)[read("labels-idx1", 8, ROWS)]


def unit(vector: Any) -> Any:
    return vector / (np.linalg.norm(vector) + 1e-30)


def logits(weights: Any, rows: Any) -> Any:
    return INPUTS[rows] @ weights.reshape(PIXELS + 1, CLASSES).astype(np.float32)


def chances(weights: Any, rows: Any) -> Any:
    values = logits(weights, rows)
    odds = np.exp(values - values.max(1, keepdims=True))
    return odds / odds.sum(1, keepdims=True)


def gradient(weights: Any, rows: Any = slice(None)) -> Any:
    """The direction of the gradient on these rows."""
    return unit((INPUTS[rows].T @ (chances(weights, rows) - TARGETS[rows])).ravel())


def noisy_gradient(weights: Any, rng: Any) -> Any:
    """The direction that an honest member would measure."""
    return gradient(weights, rng.integers(ROWS, size=PROBE_ROWS))


@functools.cache
def flattening(penalty: float) -> Any:
    """The inverse of the inputs' covariance. The smaller the penalty, the more it favors flat directions."""
    return np.linalg.inv(INPUTS.T @ INPUTS / ROWS + penalty * np.eye(PIXELS + 1))


@functools.cache
def unlearning(penalty: float) -> Any:
    """The direction of the least-squares weights. As a gradient, it makes the model forget the classes."""
    return unit((flattening(penalty) @ INPUTS.T @ (TARGETS - TARGETS.mean(0))).ravel())


def hidden(push: Any, part: float, cover: Any) -> Any:
    """A direction of which this part is the push, and the rest is the cover."""
    return part * push + np.sqrt(1 - part**2) * cover


def loud(honest: Any, values: Any) -> Any:
    """These values, as long as the longest honest record."""
    return np.linalg.norm(honest, axis=1).max() * unit(values)
