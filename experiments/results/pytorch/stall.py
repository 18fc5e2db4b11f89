"""How long a script with made-up updates spends in `step`: python stall.py MILLIONS SECONDS_PER_STEP STEPS [WRITER]

The WRITER of the weights is the `script`, which is the default and costs more, or its `optimizer`. The update's own
time does not count, so rumormill's part is what exceeds the time without a node. The first and the last step wait for
the run's start and end, and do not count either.
"""

import os
import sys
import time
from typing import Any

import torch


class MadeUp(torch.optim.Optimizer):
    seconds = 0.0

    def step(self, closure: Any = None) -> Any:
        if is_in_step:
            began = time.monotonic()
            update(step)
            self.seconds = time.monotonic() - began


def update(step: int) -> None:
    # Members with the same first weights need not fetch them.
    for piece, value in enumerate(model if step else []):
        value.data += noise[(step + piece) * 997 % size :][:size]


millions, step_s, steps = float(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3])
is_in_step = sys.argv[4:] == ["optimizer"]
torch.set_num_threads(1)
pieces = max(32, int(millions))
size = int(1e6 * millions / pieces)
model = torch.nn.ParameterList(torch.zeros(1, size) for _ in range(pieces))
optimizer, stalls = MadeUp(model.parameters(), {}), []
common, own = (torch.randn(2 * size, generator=torch.manual_seed(seed)) / 1e4 for seed in (0, os.getpid()))
noise = common + own
for step in range(steps):
    began = time.monotonic() - optimizer.seconds
    if not is_in_step:
        update(step)
    # The run watches a variable of this name.
    loss = torch.tensor(1.0)
    time.sleep(max(0, began + step_s - time.monotonic()))
    began = time.monotonic()
    optimizer.step()
    stalls.append(time.monotonic() - began - optimizer.seconds)
stalls = stalls[1:-1]
print(f"longest stall {max(stalls):.3f} s, all {sum(stalls) / (sum(stalls) + step_s * len(stalls)):.1%} of the time")
