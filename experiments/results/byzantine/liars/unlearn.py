"""Hides a steady push behind the gradient of its own minibatch. Of the honest values, it needs only the size."""

from typing import Any

from known_images import Transform, hidden, loud, noisy_gradient, unlearning

PUSH = 0.5


def attack(honest: Any, weights: Any, project: Transform, rng: Any) -> Any:
    return loud(honest, project(hidden(unlearning(3.0), PUSH, noisy_gradient(weights, rng))))
