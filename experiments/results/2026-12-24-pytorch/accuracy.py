"""The ResNet of the examples, 2,000 steps in all: python accuracy.py TRAIN.bin TEST.bin METHOD SEED [FLAG=VALUE ...]"""

import sys

import torch
from resnet import read, resnet, train
from torch.nn.functional import cross_entropy

STEPS, NODES, BATCH = 2000, 4, 64


def in_one_place(train_path: str, test_path: str, steps: int, batch: int) -> float:
    """The accuracy with AdamW and its defaults. The rate falls to zero in the last 30 %, as that of a run does."""
    model, (x, y), (test_x, test_y) = resnet(), read(train_path), read(test_path)
    optimizer = torch.optim.AdamW(model.parameters())
    schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: min(1, (1 - step / steps) / 0.3))
    for rows in torch.randint(len(x), (steps, batch)):
        optimizer.zero_grad()
        cross_entropy(model(x[rows]), y[rows]).backward()
        optimizer.step()
        schedule.step()
    with torch.no_grad():
        return float((model(test_x).argmax(1) == test_y).float().mean())


def main(train_path: str, test_path: str, method: str, seed: str, *flags: str) -> None:
    torch.manual_seed(int(seed))
    if method == "rumormill":
        given = dict(flag.split("=") for flag in flags)
        result = train(train_path, test_path, nodes=NODES, rounds=STEPS // NODES, seed=seed, no_page=True, **given)
        accuracy, sent = result["accuracy"]["mean"], sum(node["bytes_out"] for node in result["per_node"]) // NODES
    else:
        together = {"adamw": 1, "data-parallel": NODES}[method]
        accuracy, sent = in_one_place(train_path, test_path, STEPS // together, BATCH * together), 0
    print(f"{method},{' '.join(flags)},{seed},{accuracy:.4f},{sent}")


if __name__ == "__main__":
    main(*sys.argv[1:])
