"""How long a script with made-up updates spends in `step`: python stall.py MILLIONS SECONDS_PER_STEP STEPS

Its optimizer does nothing, so rumormill's part is what exceeds the time without a node. The first and the last step
wait for the run's start and end, and do not count.
"""

import os
import sys
import time
from typing import Any

import torch


class Idle(torch.optim.Optimizer):
    def step(self, closure: Any = None) -> Any:
        pass


millions, step_s, steps = float(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3])
torch.set_num_threads(1)
pieces = max(32, int(millions))
size = int(1e6 * millions / pieces)
model = torch.nn.ParameterList(torch.zeros(1, size) for _ in range(pieces))
optimizer, stalls = Idle(model.parameters(), {}), []
common, own = (torch.randn(2 * size, generator=torch.manual_seed(seed)) / 1e4 for seed in (0, os.getpid()))
noise = common + own
for step in range(steps):
    began = time.monotonic()
    # Members with the same first weights need not fetch them.
    for piece, value in enumerate(model if step else []):
        value.data += noise[(step + piece) * 997 % size :][:size]
    # The run watches a variable of this name.
    loss = torch.tensor(1.0)
    time.sleep(max(0, began + step_s - time.monotonic()))
    began = time.monotonic()
    optimizer.step()
    stalls.append(time.monotonic() - began)
stalls = stalls[1:-1]
print(f"longest stall {max(stalls):.3f} s, all {sum(stalls) / (sum(stalls) + step_s * len(stalls)):.1%} of the time")
