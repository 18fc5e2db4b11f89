"""Sends the opposite of the gradient on all rows that it knows."""

from typing import Any

from known_images import Transform, gradient, loud


def attack(honest: Any, weights: Any, project: Transform) -> Any:
    return loud(honest, -project(gradient(weights)))
