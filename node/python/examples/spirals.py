"""A small network in NumPy that tells three spirals apart, for `rumormill study --program 'python spirals.py'`.

It needs the package rumormill. A module of PyTorch could take the place of the dict.
"""

import numpy as np
import rumormill
from numpy.typing import NDArray

ROWS, HIDDEN, CLASSES = 3000, 16, 3

# A study repeats exactly only if its rows and its first weights do.
rng = np.random.default_rng(0)
labels, radii = rng.integers(CLASSES, size=ROWS), rng.uniform(0.3, 2, ROWS)
angles = 2 * np.pi * labels / CLASSES + 1.5 * radii + rng.normal(0, 0.3, ROWS)
points = np.stack([radii * np.cos(angles), radii * np.sin(angles), np.ones(ROWS)], axis=1)
model = {"hidden": rng.normal(0, 0.7, (3, HIDDEN)), "output": rng.normal(0, 0.1, (HIDDEN, CLASSES))}


def evaluate(rows: NDArray[np.int64]) -> tuple[float, float]:
    """The cross entropy and the accuracy on some rows."""
    logits = np.tanh(points[rows] @ model["hidden"]) @ model["output"]
    losses = np.logaddexp.reduce(logits, axis=1) - logits[np.arange(len(rows)), labels[rows]]
    return float(losses.mean()), float((logits.argmax(axis=1) == labels[rows]).mean())


def loss(rows: NDArray[np.int64]) -> float:
    return evaluate(rows)[0]


if __name__ == "__main__":
    rumormill.serve(model, loss, rows=ROWS, evaluate=evaluate, labels=labels)
