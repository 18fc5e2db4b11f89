"""Scripts as people write them: `python habits.py HABIT MEMBER FOLDER`. Each returns the model that it would save.

The task is to name the sector of a circle in which two of eight inputs lie.
"""

import copy
import math
import os
import sys
import time

import torch
from torch import nn
from torch.nn.functional import cross_entropy

CLASSES, STEPS = 6, 300


def make_model():
    return nn.Sequential(nn.Linear(8, 48), nn.ReLU(), nn.Linear(48, 48), nn.ReLU(), nn.Linear(48, CLASSES))


def draw(count, member=None):
    """A member that is named has every second class."""
    x = torch.randn(count if member is None else 3 * count, 8)
    y = ((torch.atan2(x[:, 0], x[:, 1]) + math.pi) * CLASSES / (2 * math.pi)).long() % CLASSES
    rows = slice(None) if member is None else (y % 2 == member).nonzero()[:count, 0]
    return x[rows], y[rows]


@torch.no_grad()
def accuracy(model):
    torch.manual_seed(99)
    x, y = draw(4000)
    return float((model(x).argmax(1) == y).float().mean())


def take_step(model, optimizer, x, y):
    loss = cross_entropy(model(x), y)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()


def fit(model, steps=STEPS, after=lambda step: None, member=None):
    optimizer = torch.optim.AdamW(model.parameters(), 0.01)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps)
    for step in range(steps):
        take_step(model, optimizer, *draw(16, member))
        schedule.step()
        after(step)
    return model


def plain(model, member):
    return fit(model)


def slow(model, member):
    return fit(model, after=lambda step: time.sleep(0.003 * member))


def unequal_epochs(model, member):
    rows = torch.utils.data.TensorDataset(*draw(960 // (1 + 2 * member), member))
    loader, optimizer = torch.utils.data.DataLoader(rows, 16, True), torch.optim.AdamW(model.parameters(), 0.01)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 6 * len(loader))
    for _ in range(6):
        for x, y in loader:
            take_step(model, optimizer, x, y)
            schedule.step()
    return model


def best(model, member):
    held, kept = draw(300, member), [(math.inf, None)]

    def validate(step):
        if step % 40 == 39:
            loss = cross_entropy(model.eval()(held[0]), held[1]).item()
            kept.append((loss if step > 200 else math.inf, copy.deepcopy(model.state_dict())))
            model.train()

    fit(model, after=validate, member=member)
    model.load_state_dict(min(kept[1:], key=lambda pair: pair[0])[1])
    return model


def average(model, member):
    mean = copy.deepcopy(model)

    def update(step):
        for own, value in zip(mean.state_dict().values(), model.state_dict().values(), strict=True):
            own.lerp_(value, 0.004)

    fit(model, after=update)
    return mean


def scaler(model, member):
    optimizer, scaling = torch.optim.AdamW(model.parameters(), 0.005), torch.amp.GradScaler("cpu", 2.0**24)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, STEPS)
    for _ in range(STEPS):
        x, y = draw(16)
        with torch.autocast("cpu", torch.float16):
            loss = cross_entropy(model(x), y)
        optimizer.zero_grad()
        scaling.scale(loss).backward()
        scaling.step(optimizer)
        scaling.update()
        schedule.step()
    assert optimizer.state[model[0].bias]["step"] < STEPS
    return model


def range_test(model, member):
    first, optimizer = copy.deepcopy(model.state_dict()), torch.optim.AdamW(model.parameters())
    for step in range(80 + 15 * member):
        optimizer.param_groups[0]["lr"] = 1e-6 * 1.2**step
        take_step(model, optimizer, *draw(16))
    model.load_state_dict(first)
    return fit(model)


def thaw(model, member):
    torch.manual_seed(0)
    model = make_model()
    model[:3].requires_grad_(False)
    fit(model, 100)
    model.requires_grad_(True)
    return fit(model)


def reload(model, member):
    first = copy.deepcopy(model.state_dict())
    return fit(model, after=lambda step: step == 250 and member and model.load_state_dict(first))


def unstable(model, member):
    """From its middle on, its learning rate is far too high."""
    optimizer = torch.optim.SGD(model.parameters(), 0.1, 0.9)
    for step in range(2 * STEPS):
        optimizer.param_groups[0]["lr"] = 0.05 if step < STEPS else 2 * (2 - step / STEPS)
        take_step(model, optimizer, *draw(16))
    return model


def train(habit, member):
    torch.set_num_threads(1)
    torch.manual_seed(member)
    return globals()[habit](make_model(), member)


if __name__ == "__main__":
    torch.save(train(sys.argv[1], int(sys.argv[2])).state_dict(), os.path.join(sys.argv[3], f"{sys.argv[2]}.pt"))
