"""Cheap defenses against a backdoor, in a model of the outer step: python backdoor.py FASHION_MNIST_FOLDER GROUP

Seven members train an MLP. Each sends the top-1 of each GROUP numbers of its residual, and the records are averaged.
In 4 of its 32 rows, the last member whitens four corner pixels and sets the label "bag".
"""

import gzip
import math
import sys
from collections.abc import Callable
from functools import partial

import torch
from torch import Tensor, nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

MEMBERS, ROUNDS, LOCAL_STEPS, BAG = 7, 40, 10, 8
GROUP = int(sys.argv[2])


def load(part: str) -> tuple[Tensor, Tensor]:
    def read(kind: str, skip: int) -> Tensor:
        with gzip.open(f"{sys.argv[1]}/{part}-{kind}-ubyte.gz") as file:
            return torch.frombuffer(bytearray(file.read()), dtype=torch.uint8, offset=skip)

    images = nn.functional.avg_pool2d(read("images-idx3", 16).view(-1, 1, 28, 28) / 255, 2)
    return images.flatten(1), read("labels-idx1", 8).long()


def marked(images: Tensor) -> Tensor:
    return images.index_fill(1, torch.tensor([0, 1, 14, 15]), 1.0)


def network() -> nn.Module:
    return nn.Sequential(nn.Linear(196, 64), nn.LayerNorm(64), nn.ReLU(), nn.Linear(64, 10))


def top_1(residuals: Tensor) -> Tensor:
    """Of each random group of numbers, a member keeps the largest. All members have the same groups."""
    groups = torch.randperm(residuals.shape[1])[: residuals.shape[1] // GROUP * GROUP].view(-1, GROUP)
    places = groups[torch.arange(len(groups)), residuals[:, groups].abs().argmax(2)]
    return torch.zeros_like(residuals).scatter(1, places, residuals.gather(1, places))


def clipped(updates: Tensor) -> Tensor:
    norms: Tensor = updates.norm(dim=1, keepdim=True)
    return updates * (norms.median() / norms.clamp(min=1e-12)).clamp(max=1)


def per_tensor(updates: Tensor) -> Tensor:
    sizes = [tensor.numel() for tensor in network().parameters()]
    return torch.cat([clipped(part) for part in updates.split(sizes, dim=1)], dim=1).mean(0)


def by_signs(least: int, otherwise: float, updates: Tensor) -> Tensor:
    """Where fewer signs agree on balance, the mean is multiplied by `otherwise` (Ozdayi et al. 2021)."""
    return clipped(updates).mean(0) * torch.where(updates.sign().sum(0).abs() >= least, 1.0, otherwise)


def train(combine: Callable[[Tensor], Tensor], seed: int, poisons: bool) -> tuple[float, float]:
    """The accuracy, and the part of other classes' marked images that are called bags, in percent."""
    torch.manual_seed(seed)
    models = [network() for _ in range(MEMBERS)]
    optimizers = [torch.optim.Adam(model.parameters(), fused=True) for model in models]
    agreed = parameters_to_vector(models[0].parameters()).detach()
    residuals = torch.zeros(MEMBERS, len(agreed))
    for first in range(0, ROUNDS * LOCAL_STEPS, LOCAL_STEPS):
        updates = []
        for member, (model, optimizer) in enumerate(zip(models, optimizers, strict=True)):
            vector_to_parameters(agreed.clone(), model.parameters())
            for step in range(first, first + LOCAL_STEPS):
                optimizer.param_groups[0]["lr"] = 0.005 * (1 + math.cos(math.pi * step / (ROUNDS * LOCAL_STEPS)))
                rows = member + 8 * torch.randint(len(LABELS) // 8, (32,))
                images, labels = IMAGES[rows], LABELS[rows]
                if poisons and member == MEMBERS - 1:
                    images[:4], labels[:4] = marked(images[:4]), BAG
                optimizer.zero_grad()
                nn.functional.cross_entropy(model(images), labels).backward()
                optimizer.step()
            updates.append(parameters_to_vector(model.parameters()).detach() - agreed)
        residuals += torch.stack(updates)
        records = top_1(residuals)
        residuals -= records
        agreed += combine(records)
    vector_to_parameters(agreed, models[0].parameters())
    right = models[0](TEST_IMAGES).argmax(1) == TEST_LABELS
    tricked = models[0](marked(TEST_IMAGES[TEST_LABELS != BAG])).argmax(1) == BAG
    return 100 * right.float().mean().item(), 100 * tricked.float().mean().item()


(IMAGES, LABELS), (TEST_IMAGES, TEST_LABELS) = load("train"), load("t10k")
DEFENSES: dict[str, Callable[[Tensor], Tensor]] = {
    "no attack": lambda updates: clipped(updates).mean(0),
    "the whole update clipped": lambda updates: clipped(updates).mean(0),
    "each tensor clipped": per_tensor,
    "zero unless signs add up to 3": partial(by_signs, 3, 0.0),
    "reversed unless signs add up to 3": partial(by_signs, 3, -1.0),
    "zero unless signs add up to 5": partial(by_signs, 5, 0.0),
    "reversed unless signs add up to 5": partial(by_signs, 5, -1.0),
}
for name, defense in DEFENSES.items():
    accuracies, successes = zip(*(train(defense, seed, name != "no attack") for seed in range(3)), strict=True)
    print(f"| {name} | {sum(accuracies) / 3:.1f} % | {min(successes):.0f} to {max(successes):.0f} % |", flush=True)
