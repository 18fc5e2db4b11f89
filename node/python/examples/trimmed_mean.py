"""The trimmed mean (Yin et al. 2018), for `rumormill study --rules nna,trimmed_mean.py`."""

import numpy as np
from numpy.typing import NDArray


def aggregate(values: NDArray[np.float64], faulty: int) -> NDArray[np.float64]:
    """`values` has a row for each member and a column for each direction. Up to `faulty` rows are false."""
    kept = np.sort(values, axis=0)[faulty : len(values) - faulty]
    mean: NDArray[np.float64] = kept.mean(axis=0)
    return mean
