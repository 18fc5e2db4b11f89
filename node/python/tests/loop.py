"""A plain PyTorch script for the tests. It saves its model as its first argument says, and prints its accuracy.

Its other arguments are statements, which it runs after each step.
"""

import os
import sys
import time  # noqa: F401

import torch
from torch import nn

STEPS = int(os.environ.get("STEPS", 120))


def make_model():
    return nn.Sequential(
        nn.Linear(8, 64), nn.BatchNorm1d(64), nn.ReLU(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 2)
    )


def minibatch(rows=32):
    x = torch.randn(rows, 8)
    return 50 * x, (x[:, 0] * x[:, 1] > 0).long()


def accuracy(model):
    x, y = minibatch(2000)
    return float((model.eval()(x).argmax(1) == y).float().mean())


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.manual_seed(int(os.environ.get("SEED", 1)))
    model = make_model()
    optimizer = torch.optim.AdamW(model.parameters(), 0.01)
    for step in range(STEPS):  # noqa: B007
        x, y = minibatch()
        loss = nn.functional.cross_entropy(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        for statement in sys.argv[2:]:
            exec(statement)
    torch.save(model.state_dict(), sys.argv[1])
    print(accuracy(model))
