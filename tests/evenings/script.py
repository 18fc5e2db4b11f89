"""A member's script: a plain PyTorch loop whose steps and evaluations are mostly sleep, as on a GPU.

Its argument is JSON with `steps`, `seed`, `step_s` and `evaluations`. It appends a line per step to `steps.jsonl`.
"""

import json
import sys
import time

import rumormill
import task
import torch

given = json.loads(sys.argv[1])
evaluations = dict(given["evaluations"])
model, log = task.new_model(), open("steps.jsonl", "a", buffering=1)  # noqa: SIM115
taken, resumed = 0, time.time()


def update(optimizer: torch.optim.Optimizer) -> bool:
    """Logs when the step has ended, and the seconds that the script would have needed for it alone."""
    global taken, resumed
    time.sleep(given["step_s"])
    if taken in evaluations:
        model.eval()
        time.sleep(evaluations[taken])
        model.train()
    own_s = time.time() - resumed
    optimizer.step()
    resumed, taken, is_finished = time.time(), taken + 1, rumormill.member().is_finished
    print(json.dumps({"step": taken, "at": resumed, "own_s": own_s, "is_finished": is_finished}), file=log)
    return bool(is_finished)


task.train(model, given["steps"], given["seed"], update)
torch.save(model.state_dict(), "model.pt")
