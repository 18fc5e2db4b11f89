"""Earns better scores than the honest members, and spends them on a push in the last quarter of the run."""

from typing import Any

from steering import Limits, Steering

EARNING = Limits(push=0, lag=-3, curvature=0.3)
SPENDING = Limits(push=1, lag=99, curvature=99)

steering = Steering(penalty=0.3)


def attack(honest: Any, **known: Any) -> Any:
    return steering.values(EARNING if known["round"] < 0.75 * known["rounds"] else SPENDING, honest, known)
