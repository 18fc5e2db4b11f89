"""What orthogonalizing costs a script with GPT-2's 124 million parameters: python cost.py SECONDS_PER_STEP STEPS

Its gradients are made up. Compare the output with that of a run with `--no-orthogonalize`.
"""

import resource
import sys
import time

import torch
from torch import nn

step_s, steps = float(sys.argv[1]), int(sys.argv[2])
torch.set_num_threads(1)
torch.manual_seed(1)
shapes = [(768, 3 * 768), (768, 768), (768, 4 * 768), (4 * 768, 768)] * 12
model = nn.ModuleList([*(nn.Linear(*shape) for shape in shapes), nn.Linear(768, 50257, bias=False)])
for value in model.parameters():
    value.grad = torch.randn_like(value)
optimizer, busy_s = torch.optim.SGD(model.parameters(), 1e-5), 0.0
for _ in range(steps):
    time.sleep(step_s)
    began = time.thread_time()
    optimizer.step()
    busy_s += time.thread_time() - began
megabytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
print(f"{busy_s:.1f} s in step(), {busy_s / (steps * step_s):.1%} of the steps' time; at most {megabytes:.0f} MiB")
