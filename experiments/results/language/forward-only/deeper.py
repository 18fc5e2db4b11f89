"""What would deeper adapters add to linear probing in half an hour? python deeper.py MODEL TASK

Both output matrices of each upper layer get an adapter of rank one. Its fixed side is the main direction of the matrix's
inputs, and its other side is probed. At the end, the linear head is fitted again.

This is an upper bound. A backward pass supplies exact projected gradients, nobody lies, and the head is fitted with its whole
gradient. Only the forward passes that probes would need are counted. It prints CSV.
"""

import random
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch_tasks import Row, Task, batches, targets

# Forward passes of 16 rows in half an hour, after those for the head.
PASSES = 2800
ROUNDS = 60

Head = Callable[[torch.Tensor], torch.Tensor]


class Attempt(NamedTuple):
    layers: int
    # Whether the adapters learn under the linear head, or under the labels' words.
    has_head: bool
    rate: float


ATTEMPTS = [Attempt(15, True, 0.003), Attempt(15, False, 0.006), Attempt(6, True, 0.006)]

torch.manual_seed(1)
random.seed(1)
task = Task(sys.argv[1], sys.argv[2])
blocks = task.model.model.layers


def states(rows: list[Row]) -> torch.Tensor:
    with torch.autocast("cpu", torch.bfloat16):
        return task.states(rows)


@torch.no_grad()
def features(rows: list[Row]) -> tuple[torch.Tensor, torch.Tensor]:
    return torch.cat([states(batch) for batch in batches(rows)]), torch.cat([targets(batch) for batch in batches(rows)])


def linear_probing(name: str) -> Head:
    x, y = features(task.train)
    mean, deviation = x.mean(0), x.std(0)
    layer = torch.nn.Linear(x.shape[1], len(task.answers))
    optimizer = torch.optim.SGD(layer.parameters(), 0.01, 0.9, weight_decay=0.01)

    def head(x: torch.Tensor) -> torch.Tensor:
        return torch.nn.functional.linear((x - mean) / deviation, layer.weight, layer.bias)

    for _ in range(300):
        optimizer.zero_grad()
        torch.autograd.backward(torch.nn.functional.cross_entropy(head(x), y))
        optimizer.step()
    x, y = features(task.test)
    loss, accuracy = torch.nn.functional.cross_entropy(head(x), y), 100 * (head(x).argmax(1) == y).float().mean()
    print(f"{task.name},{name},{loss:.4f},{accuracy:.1f}", flush=True)
    return head


@torch.no_grad()
def fixed_sides() -> dict[Any, torch.Tensor]:
    """For each matrix. A step of equal size changes the residual stream by the same share in each layer."""
    matrices = {matrix: block for block in blocks for matrix in (block.self_attn.o_proj, block.mlp.down_proj)}
    seen: dict[Any, torch.Tensor] = {}
    hooks = [
        module.register_forward_pre_hook(lambda module, x: seen.update({module: x[0][:, -8:].flatten(0, 1).float()}))
        for module in [*matrices, *blocks]
    ]
    states([row for row in task.train if len(row.tokens) > 8][:64])
    for hook in hooks:
        hook.remove()
    sides = {}
    for matrix, block in matrices.items():
        main = torch.svd_lowrank(seen[matrix], 9, 3)[2][:, :1]
        sides[matrix] = main * (seen[block].square().mean(1).median() / (seen[matrix] @ main).square().mean()).sqrt()
    return sides


def try_adapters(attempt: Attempt, head: Head, sides: dict[Any, torch.Tensor]) -> None:
    matrices = list(sides)[-2 * attempt.layers :]
    probed = torch.zeros(len(matrices), 1, task.model.config.hidden_size, requires_grad=True)
    hooks = [
        matrix.register_forward_hook(lambda matrix, x, out: out + x[0] @ sides[matrix] @ probed[matrices.index(matrix)])
        for matrix in matrices
    ]
    # Two minibatches of 16 rows share a round's probes. Their lower layers run once.
    probes = round((PASSES / ROUNDS / 2 - 1) * len(blocks) / attempt.layers)
    for done in range(ROUNDS):
        rows = random.sample(task.train, 32)
        logits = head(states(rows)) if attempt.has_head else states(rows) @ task.model.lm_head.weight[task.answers].T
        (gradient,) = torch.autograd.grad(torch.nn.functional.cross_entropy(logits, targets(rows)), probed)
        directions = torch.randn(probes, probed.numel()).sign()
        step = (directions @ gradient.flatten() @ directions).view_as(probed)
        probed.data -= attempt.rate * min(1, 2 * (1 - done / ROUNDS)) * step / step.square().mean().sqrt()
    linear_probing(f"{attempt.layers} layers under the {'head' if attempt.has_head else 'words'}")
    for hook in hooks:
        hook.remove()


first_head, all_sides = linear_probing("linear probing alone"), fixed_sides()
for each in ATTEMPTS:
    try_adapters(each, first_head, all_sides)
