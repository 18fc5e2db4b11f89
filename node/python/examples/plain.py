"""A straight line through points, without any package: rumormill local --program 'python3 plain.py'"""

import json
import os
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
        file = os.open(question["file"], os.O_RDWR)
        os.pwrite(file, array("f", [0, 0]), 0)
        answer(tensors=[["slope", [1]], ["bias", [1]]], rows=ROWS, held_out=HELD_OUT, gradients=True)
        continue
    slope, bias = array("f", os.pread(file, 8, 0))
    if question["ask"] == "finish":
        print(f"y = {slope:.1f} x + {bias:.1f}", file=sys.stderr)
        answer()
        continue
    rows = question["rows"]
    errors = [slope * xs[row] + bias - ys[row] for row in rows]
    if question["ask"] == "gradient":
        by_slope = sum(2 * error * xs[row] for error, row in zip(errors, rows, strict=True))
        by_bias = sum(2 * error for error in errors)
        os.pwrite(file, array("f", [by_slope / len(rows), by_bias / len(rows)]), 0)
    answer(loss=sum(error**2 for error in errors) / len(rows))
