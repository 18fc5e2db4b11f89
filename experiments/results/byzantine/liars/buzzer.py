"""Idles, tips close calls while the loss still falls, and pushes harder when it is too late for a verdict and a vote."""

from typing import Any

from known_images import Transform, loud, unit
from margins import PLAN_ROUNDS, echoing, flattened, gradients, level

# The part of the honest mean in the noise with which it idles.
ECHO = 0.5

# In this number of last rounds, it pushes, and adds so much of the exact gradient that the loss falls.
LURE_ROUNDS = 130
HELP = 0.2
MENDING_PENALTY = 100.0

# In these, it only pushes.
LAST_ROUNDS = 62

WIDTH = 0.25
PENALTY = 8.0

# The estimate of the rounds wavers, so `left` is the least one so far.
state: dict[str, Any] = {"left": float("inf"), "planned_at": 0}


def attack(honest: Any, round: int, rounds: int, weights: Any, project: Transform, rng: Any) -> Any:
    left = state["left"] = min(state["left"], rounds - round)
    if left > LURE_ROUNDS:
        return echoing(honest, ECHO, rng.normal(size=honest.shape[1]))
    if "push" not in state or round >= state["planned_at"] + PLAN_ROUNDS:
        loss, accuracy = gradients(weights, WIDTH, rng)
        push = flattened(accuracy, PENALTY)
        if left > LAST_ROUNDS:
            push = level(push, loss, MENDING_PENALTY) + HELP * unit(loss.ravel())
        state.update(planned_at=round, push=push)
    return loud(honest, project(state["push"]))
