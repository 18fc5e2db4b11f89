"""Pushes all the time, as hard as an honest slope, curvature and length of its momentum allow."""

from typing import Any

from steering import Limits, Steering

steering = Steering(penalty=0.01)


def attack(honest: Any, **known: Any) -> Any:
    return steering.values(Limits(push=1, lag=0.3, curvature=1, length=1.08), honest, known)
