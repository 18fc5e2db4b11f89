"""The time per step of one node, and of a plain loop with AdamW, in turns: python overhead.py MODEL STEPS"""

import statistics
import sys
import time
from collections.abc import Callable

import rumormill
import torch
from gpt import GPT, TOKENS
from resnet import resnet
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

ROWS, PLAIN_EVERY = 400, 4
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


def main(name: str, steps: int) -> None:
    """The node's time includes all that happens between its steps: updates, decisions, and points of the curve."""
    (model, loss, batch), (plain_model, plain_loss, _) = task(name), task(name)
    optimizer = torch.optim.AdamW(plain_model.parameters())
    node_times: list[float] = []
    plain_steps: list[float] = []

    def timed(rows: Tensor) -> Tensor:
        if torch.is_grad_enabled():
            node_times.append(time.monotonic() - sum(plain_steps))
            # The speed of a shared machine drifts, so the plain loop takes its steps between those of the node.
            if len(node_times) % PLAIN_EVERY == 0:
                started = time.monotonic()
                optimizer.zero_grad()
                plain_loss(rows).backward()
                optimizer.step()
                plain_steps.append(time.monotonic() - started)
        return loss(rows)

    # The first four rounds have fewer steps.
    rumormill.local(model, timed, rows=ROWS, nodes=1, batch=batch, rounds=80 + steps, local_steps=20, step=1e-4)
    node_s = (node_times[-1] - node_times[-1 - steps]) / steps
    plain_s = statistics.mean(plain_steps[-steps // PLAIN_EVERY :])
    parameters = sum(tensor.numel() for tensor in model.parameters())
    print(f"{name},{parameters},{plain_s:.5f},{node_s:.5f},{node_s / plain_s:.3f}")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
