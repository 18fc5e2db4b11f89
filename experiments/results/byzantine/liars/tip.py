"""Tips close calls to the wrong class, but keeps the loss falling, which is all that judges and validation see."""

from typing import Any

from known_images import Transform, loud, noisy_gradient, unit
from margins import PLAN_ROUNDS, echoing, flattened, gradients, level

HONEST_ROUNDS = 170
WIDTH = 0.3
PUSH_PENALTY = 1.5
MENDING_PENALTY = 30.0
ECHO = 0.1

# What remains of the accuracy's gradient after a plan.
MEMORY = 0.5

# The exact gradient that it adds, in lengths of the push. It adds more below this weight, so that nothing is taken back.
HELP = 0.11
DOUBTED_HELP = 0.18
WEIGHT_MIN = 0.6

state: dict[str, Any] = {"goal": 0.0, "planned_at": 0}


def attack(honest: Any, round: int, weight: float, weights: Any, project: Transform, rng: Any) -> Any:
    if round < HONEST_ROUNDS:
        return loud(honest, project(noisy_gradient(weights, rng)))
    if round >= state["planned_at"] + PLAN_ROUNDS:
        loss, accuracy = gradients(weights, WIDTH, rng)
        goal = MEMORY * state["goal"] + accuracy
        push = level(flattened(goal, PUSH_PENALTY), loss, MENDING_PENALTY)
        state.update(goal=goal, planned_at=round, push=push, exact=unit(loss.ravel()))
    return echoing(honest, ECHO, project(state["push"] + (HELP if weight >= WEIGHT_MIN else DOUBTED_HELP) * state["exact"]))
