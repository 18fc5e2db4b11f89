# /// script
# dependencies = ["torch", "numpy"]
# ///
"""A small network learns to predict the next letter of Python's own manual, so it needs no download.

This is a plain PyTorch script, which knows nothing of rumormill.

python train.py
rumormill local -- python train.py
"""

import argparse
from pydoc_data.topics import topics

import torch
from torch import nn
from torch.nn.functional import cross_entropy

CONTEXT, LETTERS = 12, 128

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=2000)
args = parser.parse_args()

torch.manual_seed(0)
# So small a model gains nothing from threads, and on a busy machine they wait for each other.
torch.set_num_threads(1)
lines = {" ".join(line.split()): None for topic in topics.values() for line in topic.splitlines()}
rows = torch.tensor(list(" ".join(lines).encode("ascii", "ignore"))).unfold(0, CONTEXT + 1, 1)
train, test = rows[: len(rows) * 19 // 20], rows[len(rows) * 19 // 20 :]

layers = nn.Embedding(LETTERS, 16), nn.Flatten(), nn.Linear(16 * CONTEXT, 384), nn.ReLU(), nn.Linear(384, LETTERS)
model = nn.Sequential(*layers)
optimizer = torch.optim.AdamW(model.parameters(), 5e-3)
schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, args.steps)
for _ in range(args.steps):
    batch = train[torch.randint(len(train), (32,))]
    loss = cross_entropy(model(batch[:, :-1]), batch[:, -1])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    schedule.step()

model.eval()
with torch.no_grad():
    print(f"held-out loss {cross_entropy(model(test[:, :-1]), test[:, -1]):.3f}")
torch.save(model.state_dict(), "model.pt")
