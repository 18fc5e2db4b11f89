"""Real scripts, the last of which has a fault: python accidents.py RUMORMILL FASHION_MNIST_FOLDER MEMBERS,FAULT,SEED ...

Each member trains an MLP on an eighth of the rows. With 0 members, the script runs without a node. Flags go to `share`.
"""

import gzip
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

STEPS, STEP_S = 400, 0.03
FAULTS = "none", "slow", "rate", "labels", "nothing", "buffers", "noise"


def train(data: str, member: int, seed: int, fault: str, pauses: bool) -> None:
    import torch
    from torch import Tensor, nn

    def read(name: str, skip: int) -> Tensor:
        content = bytearray(gzip.decompress(Path(data, f"{name}-ubyte.gz").read_bytes()))
        return torch.frombuffer(content, dtype=torch.uint8, offset=skip)

    x, y = read("train-images-idx3", 16).view(-1, 784)[member::8] / 255, read("train-labels-idx1", 8)[member::8].long()
    torch.manual_seed(seed)
    norm = nn.BatchNorm1d(64)
    model = nn.Sequential(nn.Linear(784, 64), norm, nn.ReLU(), nn.Linear(64, 10))
    optimizer = torch.optim.Adam(model.parameters(), 0.1 if fault == "rate" else 0.001)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, STEPS)
    for step in range(STEPS):
        time.sleep(STEP_S * (10 if fault == "slow" else 1) + (pauses and step % 50 == 49))
        rows = torch.randint(len(x), (64,))
        loss = nn.functional.cross_entropy(model(x[rows]), 9 - y[rows] if fault == "labels" else y[rows])
        optimizer.zero_grad()
        torch.autograd.backward(loss * (fault != "nothing"))
        if fault == "buffers":
            norm.get_buffer("running_mean").normal_(0, 100)
        if fault == "noise":
            model.get_parameter("0.weight").data.add_(torch.randn(64, 784), alpha=0.05)
        optimizer.step()
        schedule.step()
    guesses = model.eval()(read("t10k-images-idx3", 16).view(-1, 784) / 255).argmax(1)
    print(f"{(guesses == read('t10k-labels-idx1', 8)).float().mean():.1%}")


def play(program: str, data: str, flags: list[str], members: int, fault: str, seed: int) -> str:
    """The first member's accuracy. Of four or more, the honest ones pause for a second every 50 steps."""

    def start(member: int, *before: str) -> subprocess.Popen[str]:
        own = fault if member == members - 1 else "none"
        node = [*before, "--no-page", "--no-mdns", "--listen=127.0.0.1:0", f"--data-dir={folder}/{member}", "--"]
        script = [sys.executable, __file__, "train", data, str(member), str(seed), own, "1" * (members > 3)]
        variables = os.environ | {"OMP_NUM_THREADS": "1"}
        return subprocess.Popen(node * bool(members) + script, env=variables, stdout=subprocess.PIPE, text=True)

    with tempfile.TemporaryDirectory() as folder:
        first = start(0, program, "share", f"--run={folder}/run.toml", f"--members={members}", "--no-stay", *flags)
        assert first.stdout
        join = first.stdout.readline().split()[1:] if members else []
        friends = [start(member, program, *join) for member in range(1, members)]
        accuracy = first.communicate()[0].strip()
        for friend in friends:
            friend.terminate()
            friend.wait()
    return accuracy


if sys.argv[1] == "train":
    train(sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), sys.argv[5], sys.argv[5] == "none" and bool(sys.argv[6]))
else:
    given = [word for word in sys.argv[3:] if word.startswith("--")]
    for case in (word for word in sys.argv[3:] if word not in given):
        count, kind, number = case.split(",")
        assert kind in FAULTS, f"the faults are {FAULTS}"
        print(case, play(sys.argv[1], sys.argv[2], given, int(count), kind, int(number)), flush=True)
