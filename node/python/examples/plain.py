"""A straight line through points, without any package: rumormill local --program 'python3 plain.py'"""

import json
import sys
from array import array
from typing import Any

ROWS, HELD_OUT = 80, 20
xs = [(37 * row % 100) / 50 - 1 for row in range(ROWS + HELD_OUT)]
ys = [3 * x + 1 for x in xs]


def answer(**values: Any) -> None:
    print(json.dumps(values), flush=True)


for line in sys.stdin:
    question = json.loads(line)
    if question["ask"] == "describe":
        file = open(question["file"], "r+b", buffering=0)  # noqa: SIM115
        file.write(array("f", [0, 0]))
        answer(tensors=[["slope", [1]], ["bias", [1]]], rows=ROWS, held_out=HELD_OUT, gradients=True)
        continue
    file.seek(0)
    slope, bias = array("f", file.read(8))
    if question["ask"] == "finish":
        print(f"y = {slope:.1f} x + {bias:.1f}", file=sys.stderr)
        answer()
        continue
    rows = question["rows"]
    errors = [slope * xs[row] + bias - ys[row] for row in rows]
    if question["ask"] == "gradient":
        by_slope = sum(2 * error * xs[row] for error, row in zip(errors, rows, strict=True))
        by_bias = sum(2 * error for error in errors)
        file.seek(0)
        file.write(array("f", [by_slope / len(rows), by_bias / len(rows)]))
    answer(loss=sum(error**2 for error in errors) / len(rows))
