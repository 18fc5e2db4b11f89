"""Liars that watch the slope, the curvature and the length of each momentum, and keep theirs like the honest ones."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from known_images import INPUTS, ROWS, TARGETS, Transform, chances, flattening, gradient, logits, loud, unit

# What remains of a momentum after a round.
MEMORY = 0.997

# The liars make new plans after this number of rounds, on this number of rows.
PLAN_ROUNDS = 4
PLAN_ROWS = 512


@dataclass
class Limits:
    """How hard the liars push, and how far they may differ from the median honest member."""

    push: float
    # In spreads of the slopes.
    lag: float
    # As multiples.
    curvature: float
    length: float = float("inf")


class Steering:
    """The momenta as the liars know them. Honest ones follow from their values along the first liar's directions."""

    def __init__(self, penalty: float) -> None:
        self.penalty = penalty
        self.honest: Any = 0.0
        self.liars: dict[int, Any] = {}
        self.goal: Any = 0.0
        self.plans: dict[int, Any] = {}
        self.planned_at = -PLAN_ROUNDS

    def values(self, limits: Limits, honest: Any, known: dict[str, Any]) -> Any:
        """What a liar sends. `known` has the other arguments of an attack."""
        liar = known["liar"]
        lift: Transform = known["lift"]
        if liar == 0:
            self.honest = MEMORY * self.honest + np.stack([lift(unit(row)) for row in honest])
        if np.ndim(self.honest) and self.liars and known["round"] >= self.planned_at + PLAN_ROUNDS:
            self.planned_at = known["round"]
            self.plan(limits, known["weights"], known["rng"].integers(ROWS, size=PLAN_ROWS))
        values = unit(known["project"](self.plans[liar]) if liar in self.plans else honest[0])
        self.liars[liar] = MEMORY * self.liars.get(liar, 0.0) + lift(values)
        return loud(honest, values)

    def plan(self, limits: Limits, weights: Any, rows: Any) -> None:
        """Gives each liar a push, and just enough of what brings its momentum back within the limits."""
        inputs, targets, chance = INPUTS[rows], TARGETS[rows], chances(weights, rows)
        # The push lowers the chance of the right class, and not the loss, which would be easier to see.
        self.goal = 0.9 * self.goal + inputs.T @ ((targets - chance) * (chance * targets).sum(1, keepdims=True))
        push = unit((flattening(self.penalty) @ self.goal).ravel())
        exact = gradient(weights, rows)

        count = len(self.honest)
        momenta = np.vstack([self.honest, *self.liars.values()])
        apart = momenta - momenta.mean(axis=0)
        changes = np.stack([logits(vector, rows) for vector in apart])
        bends = chance * (changes - (chance * changes).sum(2, keepdims=True))
        slopes = apart @ exact
        curvatures = (bends * changes).sum((1, 2)) + 1e-30
        lengths = (apart**2).sum(1) + 1e-30

        spread = np.median(np.abs(slopes - np.median(slopes))) + 1e-30
        helping = np.clip((np.median(slopes[:count]) - slopes) / spread - limits.lag, 0, 2) / 2
        straightening = np.clip(5 * (np.log(curvatures / np.median(curvatures[:count])) - np.log(limits.curvature)), 0, 2)
        shortening = np.clip(10 * (np.log(lengths / np.median(lengths[:count])) - np.log(limits.length)), 0, 3)
        for place, liar in enumerate(self.liars, count):
            bent = unit((inputs.T @ bends[place]).ravel())
            aside = unit(apart[place] - (apart[place] @ push) * push)
            self.plans[liar] = (
                limits.push * push + helping[place] * exact - straightening[place] * bent - shortening[place] * aside
            )
