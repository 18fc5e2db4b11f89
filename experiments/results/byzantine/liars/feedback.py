"""Amplifies the noise that the honest probes have left in the model, at right angles to the gradient that judges measure."""

from typing import Any

import numpy as np
from known_images import CLASSES, Transform, loud, noisy_gradient, unit
from margins import COVARIANCE, INPUTS, PLAN_ROUNDS, TARGETS, echoing, flattened, flattening, gradients

HONEST_ROUNDS = 60
PENALTY = 0.2
ECHO = 0.1

# The exact gradient that it adds, in lengths of the push. It adds more below this weight, so that nothing is taken back.
HELP = 0.1
DOUBTED_HELP = 0.25
WEIGHT_MIN = 0.7

# The least-squares weights. What no mix of their columns explains is noise.
SIGNAL = flattening(1.0) @ INPUTS.T @ (TARGETS - 1 / CLASSES)
WEIGHED_SIGNAL = COVARIANCE @ SIGNAL

state: dict[str, Any] = {"planned_at": 0}


def noise(weights: Any) -> Any:
    table = weights.reshape(-1, CLASSES).astype(np.float32)
    table = table - table.mean(axis=1, keepdims=True)
    return table - SIGNAL @ np.linalg.lstsq(SIGNAL.T @ WEIGHED_SIGNAL, WEIGHED_SIGNAL.T @ table, rcond=1e-4)[0]


def attack(honest: Any, round: int, weight: float, weights: Any, project: Transform, rng: Any) -> Any:
    if round < HONEST_ROUNDS:
        return loud(honest, project(noisy_gradient(weights, rng)))
    if round >= state["planned_at"] + PLAN_ROUNDS:
        push = -flattened(COVARIANCE @ noise(weights), PENALTY)
        exact = unit(gradients(weights, 1.0, rng)[0].ravel())
        state.update(planned_at=round, push=push - (push @ exact) * exact, exact=exact)
    return echoing(honest, ECHO, project(state["push"] + (HELP if weight >= WEIGHT_MIN else DOUBTED_HELP) * state["exact"]))
