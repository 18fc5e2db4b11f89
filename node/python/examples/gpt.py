"""A small GPT learns the bytes of a text: python gpt.py TEXT.txt"""

import sys
from typing import Any

import numpy as np
import rumormill
import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

TOKENS, HEAD = 128, 32


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.heads = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.out = nn.Linear(width, width)
        self.mlp = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width)
        )

    def forward(self, x: Tensor) -> Tensor:
        rows, tokens, _ = x.shape
        queries, keys, values = self.heads(x).view(rows, tokens, 3, -1, HEAD).permute(2, 0, 3, 1, 4)
        future = x.new_full((tokens, tokens), -torch.inf).triu(1)
        attention = (queries @ keys.mT / HEAD**0.5 + future).softmax(-1)
        x = x + self.out((attention @ values).transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class GPT(nn.Module):
    def __init__(self, width: int, layers: int) -> None:
        super().__init__()
        self.bytes, self.places = (nn.Parameter(0.02 * torch.randn(count, width)) for count in (256, TOKENS))
        self.layers = nn.Sequential(*(Block(width) for _ in range(layers)), nn.LayerNorm(width), nn.Linear(width, 256))

    def forward(self, rows: Tensor) -> Tensor:
        """The loss of predicting each byte from those before it."""
        logits = self.layers(self.bytes[rows[:, :-1]] + self.places)
        return cross_entropy(logits.flatten(0, 1), rows[:, 1:].flatten())


def train(path: str, **flags: Any) -> dict[str, Any]:
    text = torch.from_numpy(np.fromfile(path, np.uint8)).long().unfold(0, TOKENS + 1, TOKENS)
    model = GPT(width=64, layers=2)
    return rumormill.local(model, lambda rows: model(text[rows]), rows=len(text), batch=8, **flags)


if __name__ == "__main__":
    train(sys.argv[1], nodes=2)
