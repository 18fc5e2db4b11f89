"""The Min-Max attack (Shejwalkar and Houmansadr 2021), for `rumormill study --faulty 2:min_max.py`.

A liar moves from the honest mean in the opposite direction. It goes as far as it can while no honest member is farther
from it than two honest members are from each other.
"""

import numpy as np
from numpy.typing import NDArray


def attack(honest: NDArray[np.float64]) -> NDArray[np.float64]:
    """`honest` has a row for each honest member. The result is what the liar sends instead."""
    mean: NDArray[np.float64] = honest.mean(axis=0)
    direction = -mean / max(float(np.linalg.norm(mean)), 1e-30)
    diameter = np.linalg.norm(honest[:, None] - honest[None], axis=2).max()
    # For each member, |mean + length * direction - member| = diameter is a quadratic equation in the length.
    offsets = honest - mean
    along = offsets @ direction
    lengths = along + np.sqrt(np.maximum(along**2 + diameter**2 - (offsets**2).sum(axis=1), 0))
    return mean + float(lengths.min()) * direction
