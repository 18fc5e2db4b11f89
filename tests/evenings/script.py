"""A member's script: a plain PyTorch loop whose steps and evaluations are mostly sleep, as on a GPU.

Its argument is JSON with `steps`, `seed`, `step_s`, `evaluations`, `has_checkpoints` and `shift`. For the checks, it
appends a line per step to `steps.jsonl`, and its weights before and after that step to a file of this start.
"""

import json
import os
import sys
import time
from pathlib import Path

import quick_torch  # noqa: F401
import rumormill
import task
import torch

CHECKPOINT, UNSENT = Path("checkpoint.pt"), Path("node/unsent")

given = json.loads(sys.argv[1])
steps, evaluations, first = given["steps"], dict(given["evaluations"]), 0
model = task.new_model()
training = task.Training(model, steps, given["seed"], given["shift"])
optimizer = training.optimizer
if CHECKPOINT.exists():
    checkpoint = torch.load(CHECKPOINT)
    model.load_state_dict(checkpoint["model"])
    optimizer.load_state_dict(checkpoint["optimizer"])
    training.generator.set_state(checkpoint["generator"])
    first = checkpoint["step"]
loaded = resumed = time.time()
log, trace = open("steps.jsonl", "a", buffering=1), open(f"weights-{loaded}", "wb", buffering=0)  # noqa: SIM115
# When the optimizer's own step has begun and ended.
step_times: list[float] = []


def note_weights(*_: object) -> None:
    """An optimizer's own hooks run next to its step. So between two steps, only rumormill changes the weights."""
    step_times.append(time.time())
    trace.write(torch.cat([value.detach().flatten() for value in model.parameters()]).half().numpy().tobytes())
    step_times.append(time.time())


def save_checkpoint(step: int) -> None:
    state = {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}
    torch.save(state | {"generator": training.generator.get_state()}, "checkpoint.part")
    os.replace("checkpoint.part", CHECKPOINT)


optimizer.register_step_pre_hook(note_weights)
optimizer.register_step_post_hook(note_weights)
for step in range(first, steps):
    training.backward(step)
    time.sleep(given["step_s"])
    if step in evaluations:
        model.eval()
        time.sleep(evaluations[step])
        model.train()
    # The seconds that the script would have needed for this step alone.
    own_s = time.time() - resumed
    optimizer.step()
    own_s += step_times[-1] - step_times[0]
    step_times.clear()
    resumed, is_finished = time.time(), rumormill.member().is_finished
    is_saved = given["has_checkpoints"] and (step + 1) % (steps // 10) == 0 and step + 1 < steps
    if is_saved:
        save_checkpoint(step + 1)
    line = {"step": step + 1, "at": resumed, "own_s": own_s, "is_finished": is_finished, "is_saved": is_saved}
    print(json.dumps(line | {"loaded": loaded, "has_backup": any(UNSENT.glob("*.safetensors"))}), file=log)
    if is_finished:
        break
torch.save(model.state_dict(), "model.pt")
