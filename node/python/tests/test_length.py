"""The steps that a loop has left are read from its source."""

import itertools
import linecache

import pytest
import torch
from rumormill._length import Length
from rumormill._observe import LossVariable

# Each loop has 120 steps. Its length must be known after the given number.
LOOPS = {
    "for _ in range(120): step()": 1,
    "for epoch in range(2, 2 + epochs):\n for x in tqdm(rows): step()": 1,
    "def epoch():\n for index, x in enumerate(rows, 1): step()\nfor _ in range(epochs): epoch()": 1,
    "for _ in range(epochs):\n for x in torch.randperm(300).split(10): step()": 1,
    "for epoch in range(epochs):\n for x in (x for x in rows): step()": 61,
    "for epoch in range(epochs):\n for index, x in enumerate(rows * 3):\n  if index % 3 == 2: step()": 2,
    "for epoch in range(epochs):\n for x in rows * 2:\n  n += 1\n  if n % 2: step()": 61,
    "while n < 30 * epochs:\n step()\n n += 1": 2,
    "while True:\n step()\n n += 1\n if n > 119: break": 2,
    "for _ in range(9):\n for x in rows:\n  n += 1\n  step()\n  if epochs and n >= 120: return": 2,
    "for index, x in enumerate(count()):\n if index == 120: break\n step()": 2,
}


def run(loop, look=lambda length: (length.phase, length.left), optimizer_steps=0):
    """What `look` sees after each step."""
    seen = []

    def step():
        length.count(1, False)
        seen.append(look(length))

    source = "def main(n=0, epochs=4):\n" + "".join(f" {line}\n" for line in loop.splitlines())
    linecache.cache[loop] = len(source), None, source.splitlines(True), loop
    names = {"step": step, "rows": [0] * 30, "tqdm": list, "count": itertools.count, "torch": __import__("torch")}
    exec(compile(source, loop, "exec"), names)
    length = Length(is_within_loop=False, optimizer_steps=optimizer_steps)
    names["main"]()
    return seen


@pytest.mark.parametrize("loop", LOOPS)
def test_the_length_is_known_soon_and_the_last_step_is_found(loop):
    seen = run(loop)
    assert seen[LOOPS[loop] - 1 :] == [(0, left) for left in range(120 - LOOPS[loop], -1, -1)]


@pytest.mark.parametrize(
    ("loop", "optimizer_steps", "skipped"),
    [
        ("for _ in range(500, 600): step()", 0, 500),
        ("for epoch in tqdm(range(epochs - 1, epochs)):\n for x in rows: step()", 0, 90),
        ("n = 500\nwhile n < 600:\n step()\n n += 1", 500, 500),
        ("tokens = 32000\nwhile tokens < 32640:\n step()\n tokens += 64", 500, 0),
        ("for _ in range(1, 601): step()", 0, 0),
        ("for seed in range(42, 45):\n for x in rows: step()", 0, 0),
        ("for index in range(500, 600):\n if index % 2: step()", 0, 0),
    ],
)
def test_a_loop_that_resumes_is_the_end_of_a_longer_one(loop, optimizer_steps, skipped):
    assert run(loop, lambda length: length.position, optimizer_steps)[:2] == [skipped + 1, skipped + 2]


def test_a_second_loop_is_a_phase_of_its_own():
    seen = run("def fit(steps):\n for _ in range(steps): step()\nfit(2)\nfit(3)")
    assert seen == [(0, 1), (0, 0), (1, 2), (1, 1), (1, 0)]


@pytest.mark.parametrize(
    "loop",
    [
        "for x in (x for x in rows): step()",
        "for x in rows.copy(): step()",
        "while True:\n step()\n n += 0.1\n if n >= 3: break",
    ],
)
def test_nothing_is_called_or_guessed(loop):
    assert {left for _, left in run(loop)} == {None}


def test_the_loss_is_found_again_when_the_loop_moves():
    variable = LossVariable()

    def step(loss, calls):
        return step(None, calls - 1) if calls else variable.read()

    def other(train_loss):
        return variable.read()

    losses = torch.arange(4.0)
    assert [step(losses[0], 200), step(losses[1], 0), step(losses[2], 0), other(losses[3])] == [0, 1, 2, 3]
    assert other(losses) is None
