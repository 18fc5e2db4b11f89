"""Sends the honest members' mean, so that the cosines like it, and a steady push that unlearns the classes."""

from typing import Any

from known_images import Transform, hidden, loud, unit, unlearning

PUSH = 0.45


def attack(honest: Any, project: Transform) -> Any:
    return loud(honest, hidden(unit(project(unlearning(1.0))), PUSH, unit(honest.mean(axis=0))))
