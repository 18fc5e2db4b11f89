"""Pushes hard where the loss is flat. Whenever its weight falls, it helps and shortens its momentum until that is back."""

from typing import Any

from known_images import Transform, gradient, hidden, loud, noisy_gradient, unit, unlearning

PUSH = 0.8
WEIGHT_MIN = 0.9
MENDING = 0.3

# What remains of a momentum after a round.
MEMORY = 0.997

momenta: dict[int, Any] = {}


def attack(honest: Any, liar: int, weight: float, weights: Any, project: Transform, lift: Transform, rng: Any) -> Any:
    own = noisy_gradient(weights, rng)
    momentum = momenta.get(liar, 0 * own)
    if weight < WEIGHT_MIN:
        direction = own + MENDING * (gradient(weights) - unit(momentum))
    else:
        direction = hidden(unlearning(0.01), PUSH, own)
    values = unit(project(direction))
    momenta[liar] = MEMORY * momentum + lift(values)
    return loud(honest, values)
