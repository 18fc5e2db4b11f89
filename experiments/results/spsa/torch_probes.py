"""Probes per second in PyTorch, on one core: an MLP of 784, 32 and 10 units, with 16 rows per probe."""

import time
from collections.abc import Callable

import torch
from torch.nn.functional import cross_entropy

EPSILON = 1e-3
TOGETHER = 256

torch.set_num_threads(1)
torch.set_grad_enabled(False)
lower, upper = torch.nn.Linear(784, 32), torch.nn.Linear(32, 10)
rows, labels = torch.rand(16, 784), torch.randint(10, (16,))


def perturb(size: float) -> None:
    torch.manual_seed(1)
    for weight in (*lower.parameters(), *upper.parameters()):
        weight.add_(torch.randn_like(weight), alpha=size)


def in_place() -> int:
    """One probe as in MeZO: the weights are perturbed from a seed, and restored."""
    perturb(EPSILON)
    cross_entropy(upper(lower(rows).relu()), labels)
    perturb(-EPSILON)
    return 1


def signs(length: int) -> torch.Tensor:
    return torch.randint(2, (TOGETHER, length)).float() * 2 - 1


def batched() -> int:
    """Many probes of rank one in each layer. They share the unperturbed first layer."""
    hidden = (lower(rows) + EPSILON * (signs(784) @ rows.T)[:, :, None] * signs(32)[:, None]).relu()
    logits = upper(hidden) + EPSILON * (hidden @ signs(32)[:, :, None]) * signs(10)[:, None]
    cross_entropy(logits.transpose(1, 2), labels.expand(TOGETHER, -1), reduction="none").mean(1)
    return TOGETHER


def per_second(work: Callable[[], int]) -> float:
    work()
    began = time.perf_counter()
    probes = 0
    while time.perf_counter() < began + 2:
        probes += work()
    return probes / (time.perf_counter() - began)


for way in in_place, batched:
    print(f"{way.__name__}: {per_second(way):.0f}")
