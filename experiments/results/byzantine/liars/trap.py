"""Pushes gently for most of the run, and then gets itself left out, so that the others' answer overshoots."""

from typing import Any

from known_images import Transform, gradient, hidden, loud, noisy_gradient, unlearning

PUSH = 0.15
GENTLE_PART = 0.8


def attack(honest: Any, round: int, rounds: int, weights: Any, project: Transform, rng: Any) -> Any:
    if round > GENTLE_PART * rounds:
        return loud(honest, -project(gradient(weights)))
    return loud(honest, project(hidden(unlearning(0.3), PUSH, noisy_gradient(weights, rng))))
