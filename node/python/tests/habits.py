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


def swapped_average(model, member):
    """Returns the last checkpoint of an average, which it swaps in as diffusers does."""
    mean, kept = [value.detach().clone() for value in model.parameters()], make_model()

    def put(values):
        for parameter, value in zip(model.parameters(), values, strict=True):
            parameter.data.copy_(value)

    def update(step):
        for own, value in zip(mean, model.parameters(), strict=True):
            own.lerp_(value.detach(), 0.02)
        if step % 20 == 19:
            live = [value.detach().clone() for value in model.parameters()]
            put(mean)
            kept.load_state_dict(model.state_dict())
            assert all(map(torch.equal, kept.parameters(), mean))
            put(live)

    fit(model, after=update)
    return kept


def folds(model, member):
    """Its labels are arbitrary, so only a model that has seen a fold's held-out rows knows theirs."""
    rows = torch.Generator().manual_seed(0)
    x, y = torch.randn(180, 8, generator=rows), torch.randint(CLASSES, (180,), generator=rows)
    first = copy.deepcopy(model.state_dict())
    for fold in range(3):
        model.load_state_dict(first)
        optimizer, held = torch.optim.AdamW(model.parameters(), 0.01), torch.arange(180) % 3 == fold
        for _ in range(200):
            some = torch.randint(120, (32,))
            take_step(model, optimizer, x[~held][some], y[~held][some])
        assert (model(x[~held]).argmax(1) == y[~held]).float().mean() > 0.8
        assert (model(x[held]).argmax(1) == y[held]).float().mean() < 0.35
    return model


def new_head(model, member):
    model[-1] = nn.Linear(48, 2 * CLASSES)
    fit(model, 60)
    model[-1] = nn.Linear(48, CLASSES)
    return fit(model)


def search(model, member, trials=3):
    for trial in range(trials):
        fit(nn.Sequential(nn.Linear(8, 20 + trial), nn.Linear(20 + trial, CLASSES)), 10)
    return fit(make_model())


def long_search(model, member):
    return search(model, member, 30)


def unseeded_search(model, member):
    fit(model, 30)
    fit(nn.Linear(8, CLASSES + member), 30)
    return fit(make_model())


def probed(model, member):
    return fit(model, after=lambda step: step % 100 == 50 and fit(nn.Linear(8, CLASSES), 10))


def curriculum(model, member):
    """It begins with two classes, so its loss rises when the others come."""
    optimizer = torch.optim.AdamW(model.parameters(), 0.003)
    for step in range(2 * STEPS):
        x, y = draw(200)
        rows = (y % 3 == 0) | (step >= 150)
        x, y = x[rows][:32], y[rows][:32]
        take_step(model, optimizer, x, y)
    return model


def own_numbers(model, member):
    optimizer = torch.optim.AdamW(model.parameters(), 0.003)
    for _ in range(2 * STEPS):
        x, y = draw(32)
        take_step(model, optimizer, x, (y + 2 * member) % CLASSES)
    return model


def unstable(model, member):
    """From its middle on, its learning rate is far too high. An eighth of it, which four rollbacks leave, is stable."""
    optimizer = torch.optim.SGD(model.parameters(), 0.1, 0.9)
    for step in range(2 * STEPS):
        optimizer.param_groups[0]["lr"] = 0.05 if step < STEPS else 1.2 * (2 - step / STEPS)
        take_step(model, optimizer, *draw(16))
    return model


def closure(model, member):
    """A few of its steps have a far too high learning rate."""
    optimizer = torch.optim.AdamW(model.parameters())

    def evaluate():
        x, y = draw(16)
        optimizer.zero_grad()
        (error := cross_entropy(model(x), y)).backward()
        return error

    for step in range(STEPS):
        optimizer.param_groups[0]["lr"] = 3 if 150 <= step < 160 else 0.01
        optimizer.step(evaluate)
    return model


def prune(model, member, is_rewound=False):
    """Drops the smaller half of a matrix halfway, and masks its gradient. Plain SGD then leaves the zeros alone."""
    first, weight = copy.deepcopy(model.state_dict()), model[2].weight
    optimizer = torch.optim.SGD(model.parameters(), 0.3)
    for step in range(2 * STEPS):
        if step == STEPS:
            mask = weight.abs() > weight.abs().median()
            weight.register_hook(mask.mul)
            weight.data = mask * (first["2.weight"] if is_rewound else weight.data)
            optimizer = torch.optim.SGD(model.parameters(), 0.1) if is_rewound else optimizer
        optimizer.param_groups[0]["lr"] = 0.3 * (1 - step / (2 * STEPS))
        take_step(model, optimizer, *draw(16))
        model.train(step % 50 != 20)
    return model


def lottery_ticket(model, member):
    return prune(model, member, is_rewound=True)


def train(habit, member):
    torch.set_num_threads(1)
    torch.manual_seed(member)
    return globals()[habit](make_model(), member)


if __name__ == "__main__":
    torch.save(train(sys.argv[1], int(sys.argv[2])).state_dict(), os.path.join(sys.argv[3], f"{sys.argv[2]}.pt"))
