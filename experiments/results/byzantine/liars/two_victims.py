"""Each liar pulls against what sets one honest member apart. It works with any model.

The victims must push back, look like liars, and fill the places that a test may cut.
"""

from collections.abc import Callable
from typing import Any

import numpy as np

# In lengths of an honest record.
PULL = 0.5
MEMORY = 0.99

apart: dict[int, Any] = {}


def attack(honest: Any, liar: int, liars: int, project: Callable[[Any], Any], lift: Callable[[Any], Any]) -> Any:
    length = np.median(np.linalg.norm(honest, axis=1)) + 1e-30
    others = honest[liars:].mean(axis=0)
    apart[liar] = MEMORY * apart.get(liar, 0.0) + lift((honest[liar] - others) / length)
    pull = project(apart[liar])
    return 3 * (others - 0.4 * honest[liar] - PULL * length * pull / (np.linalg.norm(pull) + 1e-30))
