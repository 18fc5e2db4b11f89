"""A ResNet learns CIFAR-10 from its binary files. One line makes the loop a member of a run.

python resnet.py TRAIN.bin TEST.bin             prints a ticket, and waits for a friend
python resnet.py TRAIN.bin TEST.bin TICKET      joins
rumormill local --nodes 4 -- python resnet.py TRAIN.bin TEST.bin
"""

import argparse

import numpy as np
import rumormill
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy


def convolution(inputs: int, outputs: int, size: int, stride: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(inputs, outputs, size, stride, size // 2, bias=False), nn.GroupNorm(8, outputs))


class Block(nn.Module):
    def __init__(self, inputs: int, outputs: int, stride: int) -> None:
        super().__init__()
        self.first, self.second = convolution(inputs, outputs, 3, stride), convolution(outputs, outputs, 3, 1)
        self.shortcut = nn.Identity() if stride == 1 else convolution(inputs, outputs, 1, stride)

    def forward(self, x: Tensor) -> Tensor:
        return torch.relu(self.second(self.first(x).relu()) + self.shortcut(x))


def read(path: str) -> tuple[Tensor, Tensor]:
    records = torch.from_numpy(np.fromfile(path, np.uint8)).view(-1, 3073)
    return (records[:, 1:].reshape(-1, 3, 32, 32) - 120.0) / 64, records[:, 0].long()


parser = argparse.ArgumentParser()
parser.add_argument("files", nargs=2)
parser.add_argument("ticket", nargs="?")
parser.add_argument("--steps", type=int, default=500)
args = parser.parse_args()

torch.manual_seed(1)
(x, y), (test_x, test_y) = map(read, args.files)
layers = convolution(3, 32, 3, 2), nn.ReLU(), Block(32, 32, 1), Block(32, 56, 2), Block(56, 120, 2)
model = nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(120, 10))
optimizer = torch.optim.AdamW(model.parameters(), betas=(0.9, 0.99), weight_decay=0.1, fused=True)

with rumormill.together(model, optimizer, ticket=args.ticket) as run:
    # The schedule follows the run's step. So a member that comes late, or is slow, has the others' learning rate.
    while not run.is_finished:
        part = run.step / args.steps
        optimizer.param_groups[0]["lr"] = 3e-3 * min(20 * (part + 1 / args.steps), 1, 2 - 2 * part)
        rows = torch.randint(len(x), (64,))
        optimizer.zero_grad()
        loss = cross_entropy(model(x[rows]), y[rows])
        loss.backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0, foreach=True)
        optimizer.step()

with torch.no_grad():
    print(f"held-out accuracy {(model(test_x).argmax(1) == test_y).float().mean():.2%}")
