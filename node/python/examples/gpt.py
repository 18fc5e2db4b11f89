"""A GPT learns the letters of a text. This is a plain PyTorch script, which knows nothing of rumormill.

python gpt.py TEXT.txt
rumormill local --nodes 4 -- python gpt.py TEXT.txt
"""

import argparse
import time
from pathlib import Path

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy, scaled_dot_product_attention

TOKENS, HEAD, BATCH = 64, 32, 12


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.heads = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.out = nn.Linear(width, width, bias=False)
        up, down = nn.Linear(width, 4 * width, bias=False), nn.Linear(4 * width, width, bias=False)
        self.mlp = nn.Sequential(nn.LayerNorm(width), up, nn.ReLU(), down)

    def forward(self, x: Tensor) -> Tensor:
        queries, keys, values = self.heads(x).view(len(x), TOKENS, 3, -1, HEAD).permute(2, 0, 3, 1, 4)
        attention = scaled_dot_product_attention(queries, keys, values, is_causal=True)
        x = x + self.out(attention.transpose(1, 2).flatten(2))
        output: Tensor = x + self.mlp(x)
        return output


class GPT(nn.Module):
    def __init__(self, letters: int, width: int, layers: int) -> None:
        super().__init__()
        self.letters, self.places = nn.Embedding(letters, width), nn.Embedding(TOKENS, width)
        blocks = (Block(width) for _ in range(layers))
        self.layers = nn.Sequential(*blocks, nn.LayerNorm(width), nn.Linear(width, letters, bias=False))
        for matrix in (value for value in self.parameters() if value.dim() == 2):
            nn.init.normal_(matrix, std=0.02)

    def forward(self, rows: Tensor) -> Tensor:
        """The loss of predicting each letter from those before it."""
        logits = self.layers(self.letters(rows[:, :-1]) + self.places.weight)
        return cross_entropy(logits.flatten(0, 1), rows[:, 1:].flatten())


parser = argparse.ArgumentParser()
parser.add_argument("text", type=Path)
for flag, default in {"steps": 1000, "seed": 1, "width": 128, "layers": 4}.items():
    parser.add_argument(f"--{flag}", type=int, default=default)
args = parser.parse_args()

torch.manual_seed(args.seed)
torch.set_flush_denormal(True)
letters, text = torch.tensor(list(args.text.read_bytes())).unique(return_inverse=True)
cut = int(0.9 * len(text))
train, test = text[:cut].unfold(0, TOKENS + 1, 1), text[cut:].unfold(0, TOKENS + 1, 2 * TOKENS)

model = GPT(len(letters), args.width, args.layers)
optimizer = torch.optim.AdamW(model.parameters(), 3e-3, betas=(0.9, 0.99), weight_decay=0.1, fused=True)
schedule = torch.optim.lr_scheduler.LambdaLR(
    optimizer, lambda step: min(20 * (step + 1) / args.steps, 1, 2 - 2 * step / args.steps)
)
for step in range(args.steps):
    optimizer.zero_grad()
    loss = model(train[torch.randint(len(train), (BATCH,))])
    loss.backward()
    nn.utils.clip_grad_norm_(model.parameters(), 1.0, foreach=True)
    optimizer.step()
    schedule.step()
    if step == 0:
        began = time.monotonic()

seconds = time.monotonic() - began
with torch.no_grad():
    print(f"held-out loss {model(test):.4f} after {seconds:.1f} s")
