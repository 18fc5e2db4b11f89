"""Backward passes on one core, for the task of the case `mnist`. Prints CSV: python torch_backward.py MNIST SECONDS SEEDS..."""

import gzip
import math
import sys
import time
from pathlib import Path

import torch
from torch.nn.functional import cross_entropy

BATCH = 128
RATE = 0.003
DECAY = 0.1


def read(folder: Path, split: str) -> tuple[torch.Tensor, torch.Tensor]:
    def numbers(name: str, header: int) -> torch.Tensor:
        content = gzip.decompress((folder / f"{split}-{name}-ubyte.gz").read_bytes())
        return torch.frombuffer(bytearray(content[header:]), dtype=torch.uint8)

    return numbers("images-idx3", 16).view(-1, 784) / 255, numbers("labels-idx1", 8).long()


def train(rows: torch.Tensor, labels: torch.Tensor, seconds: float) -> torch.nn.Module:
    """AdamW with a learning rate that falls to zero within these seconds of CPU time."""
    model = torch.nn.Sequential(torch.nn.Linear(784, 32), torch.nn.ReLU(), torch.nn.Linear(32, 10))
    optimizer = torch.optim.AdamW(model.parameters(), weight_decay=DECAY)
    began = time.process_time()
    while (done := (time.process_time() - began) / seconds) < 1:
        optimizer.param_groups[0]["lr"] = RATE * (1 + math.cos(math.pi * done)) / 2
        batch = torch.randint(len(rows), (BATCH,))
        optimizer.zero_grad()
        cross_entropy(model(rows[batch]), labels[batch]).backward()
        optimizer.step()
    return model


def main() -> None:
    torch.set_num_threads(1)
    folder, seconds = Path(sys.argv[1]), int(sys.argv[2])
    test_rows, test_labels = read(folder, "t10k")
    for seed in map(int, sys.argv[3:]):
        torch.manual_seed(seed)
        model = train(*read(folder, "train"), seconds)
        accuracy = (model(test_rows).argmax(1) == test_labels).float().mean()
        print(f"{seconds},{seed},{accuracy:.4f}", flush=True)


if __name__ == "__main__":
    main()
