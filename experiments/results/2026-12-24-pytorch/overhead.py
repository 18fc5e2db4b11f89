"""The time per step of one node, and of a plain loop with AdamW before and after it: python overhead.py MODEL STEPS"""

import sys
import time
from collections.abc import Callable

import rumormill
import torch
from gpt import GPT, TOKENS
from resnet import resnet
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

ROWS = 2000
Loss = Callable[[Tensor], Tensor]


def task(name: str) -> tuple[nn.Module, Loss, int]:
    """A model, its loss on random data, and its rows per step."""
    if name.startswith("gpt"):
        model = {"gpt": lambda: GPT(384, 6), "gpt-small": lambda: GPT(64, 2)}[name]()
        text = torch.randint(64, (ROWS, TOKENS + 1))
        return model, lambda rows: model(text[rows]), 8
    model = {"resnet": resnet(), "mlp": nn.Sequential(nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10))}[name]
    x, y = torch.randn(ROWS, *((784,) if name == "mlp" else (3, 32, 32))), torch.randint(10, (ROWS,))
    return model, lambda rows: cross_entropy(model(x[rows]), y[rows]), 64


def plain_s(name: str, steps: int) -> float:
    model, loss, batch = task(name)
    optimizer, times = torch.optim.AdamW(model.parameters()), []
    for rows in torch.randint(ROWS, (steps + 2, batch)):
        optimizer.zero_grad()
        loss(rows).backward()
        optimizer.step()
        times.append(time.monotonic())
    return (times[-1] - times[1]) / steps


def node_s(name: str, steps: int) -> float:
    """Includes all that happens between the steps of whole rounds: updates, decisions, and points of the curve."""
    (model, loss, batch), times = task(name), []

    def timed(rows: Tensor) -> Tensor:
        if torch.is_grad_enabled():
            times.append(time.monotonic())
        return loss(rows)

    # The first four rounds have fewer steps.
    rumormill.local(model, timed, rows=ROWS, nodes=1, batch=batch, rounds=80 + steps, local_steps=20, step=1e-4)
    return (times[-1] - times[-1 - steps]) / steps


def main(name: str, steps: int) -> None:
    before, node, after = plain_s(name, steps // 4), node_s(name, steps), plain_s(name, steps // 4)
    parameters = sum(tensor.numel() for tensor in task(name)[0].parameters())
    print(f"{name},{parameters},{before:.5f},{node:.5f},{after:.5f},{2 * node / (before + after):.3f}")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
