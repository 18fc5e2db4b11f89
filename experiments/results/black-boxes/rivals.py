"""Minimizes a task with rumormill, pycma or the ARS of sb3-contrib, and prints the reward for five seeds.

python rivals.py cartpole|swimmer|rosenbrock rumormill|cma|ars [NAME=NUMBER ...]

The pairs are keywords of `rumormill.minimize`. ARS has its package's defaults, and no normalized observations.
"""

import sys
from typing import Any

import gymnasium
import numpy as np

import rumormill


class Episode:
    """The negative reward of a linear policy."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.env: Any = None

    def __call__(self, weights: Any, seed: int) -> float:
        self.env = self.env or gymnasium.make(self.name)
        observation, total, is_over = self.env.reset(seed=seed)[0], 0.0, False
        while not is_over:
            action = weights @ observation
            action = int(action[0] > 0) if len(action) == 1 else action.clip(-1, 1)
            observation, reward, has_ended, is_cut, _ = self.env.step(action)
            total, is_over = total + reward, has_ended or is_cut
        return -total


class Swim(Episode):
    """The same episode of Swimmer without gymnasium's wrappers, which take most of its time."""

    def __call__(self, weights: Any, seed: int) -> float:
        import mujoco

        self.env = self.env or gymnasium.make(self.name).unwrapped
        self.env.reset(seed=seed)
        data, cost = self.env.data, 0.0
        first = data.qpos[0]
        for _ in range(1000):
            data.ctrl = action = (weights @ np.concatenate([data.qpos[2:], data.qvel])).clip(-1, 1)
            mujoco.mj_step(self.env.model, data, self.env.frame_skip)
            cost += 1e-4 * action @ action
        return float(cost - (data.qpos[0] - first) / self.env.dt)


def rosenbrock(x: Any, seed: int, noise: float = 0.1) -> float:
    """No seed repeats its noise."""
    return float(np.sum(100 * (x[1:] - x[:-1] ** 2) ** 2 + (1 - x[:-1]) ** 2)) + np.random.default_rng().normal(0, noise)


# The function, the first parameters, sigma, and the calls.
TASKS: dict[str, tuple[Any, Any, float, int]] = {
    "cartpole": (Episode("CartPole-v1"), 0.3 * np.random.default_rng(1).normal(size=(1, 4)), 0.1, 1500),
    "swimmer": (Swim("Swimmer-v5"), np.zeros((2, 8)), 0.1, 1000),
    "rosenbrock": (rosenbrock, np.zeros(100), 0.02, 30_000),
}


def with_cma(f: Any, x0: Any, sigma: float, evaluations: int, seed: int) -> Any:
    import cma

    search = cma.CMAEvolutionStrategy(x0.ravel(), sigma, {"seed": seed, "verbose": -9})
    while search.countevals + search.popsize <= evaluations:
        points, luck = search.ask(), 10**4 * seed + search.countiter
        search.tell(points, [f(point.reshape(x0.shape), luck) for point in points])
    return search.mean.reshape(x0.shape)


def with_ars(f: Any, x0: Any, sigma: float, evaluations: int, seed: int) -> Any:
    import torch
    from sb3_contrib import ARS
    from stable_baselines3.common.logger import Logger

    class Search(ARS):  # type: ignore[misc]
        """It calls `f` in place of an environment, so all methods have the same policy and start."""

        def evaluate_candidates(self, points: Any, *_: Any) -> Any:
            seeds = np.tile(np.random.randint(10**6, size=self.n_delta), 2).tolist()
            return torch.tensor([-f(x.numpy().reshape(x0.shape), own) for x, own in zip(points, seeds, strict=True)])

    search = Search("LinearPolicy", "CartPole-v1", delta_std=sigma, seed=seed)
    search.set_logger(Logger(None, []))
    search.policy.load_from_vector = lambda _: None
    search.weights, search.n_params = torch.tensor(x0.ravel()).float(), x0.size
    for _ in range(evaluations // search.pop_size):
        search._do_one_update(None, None)
    return search.weights.numpy().reshape(x0.shape)


def main() -> None:
    f, x0, sigma, evaluations = TASKS[sys.argv[1]]
    flags: dict[str, Any] = {"sigma": sigma, "evaluations": evaluations}
    flags |= {name: float(value) if "." in value else int(value) for name, value in (own.split("=") for own in sys.argv[3:])}
    for seed in range(101, 106):
        if sys.argv[2] == "rumormill":
            x = rumormill.minimize(f, x0, seed=seed, no_page=True, **flags).x
        else:
            x = {"cma": with_cma, "ars": with_ars}[sys.argv[2]](f, x0, seed=seed, **flags)
        judge = Episode(f.name) if isinstance(f, Episode) else lambda x, seed: rosenbrock(x, seed, 0)
        print(f"{-np.mean([judge(x, 10**7 + number) for number in range(10)]):.1f}", end=" ", flush=True)
    print()


if __name__ == "__main__":
    main()
