"""A ResNet with GroupNorm on CIFAR-10 in its binary format: python resnet.py TRAIN.bin TEST.bin"""

import sys
from typing import Any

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
        return (self.second(self.first(x).relu()) + self.shortcut(x)).relu()


def resnet() -> nn.Module:
    blocks = Block(32, 32, 1), Block(32, 56, 2), Block(56, 120, 2)
    return nn.Sequential(
        convolution(3, 32, 3, 2), nn.ReLU(), *blocks, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(120, 10)
    )


def read(path: str) -> tuple[Tensor, Tensor]:
    records = torch.from_numpy(np.fromfile(path, np.uint8)).view(-1, 3073)
    return (records[:, 1:].reshape(-1, 3, 32, 32) - 120.0) / 64, records[:, 0].long()


def train(train_path: str, test_path: str, **flags: Any) -> dict[str, Any]:
    model, (x, y), (test_x, test_y) = resnet(), read(train_path), read(test_path)

    def loss(rows: Tensor) -> Tensor:
        return cross_entropy(model(x[rows]), y[rows])

    def evaluate(rows: Tensor) -> tuple[Tensor, Tensor]:
        logits = model(test_x[rows])
        return cross_entropy(logits, test_y[rows]), (logits.argmax(1) == test_y[rows]).float().mean()

    return rumormill.local(model, loss, rows=len(x), evaluate=evaluate, test_rows=len(test_x), **flags)


if __name__ == "__main__":
    train(sys.argv[1], sys.argv[2], nodes=4, rounds=500)
