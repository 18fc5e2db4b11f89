"""Plain scripts that tune all parameters of a pretrained model.

python finetune.py resnet STEPS TRAIN.bin TEST.bin
python finetune.py gpt2 STEPS TEXT.txt
"""

import sys
from pathlib import Path

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import cross_entropy


def images(path: str) -> tuple[Tensor, Tensor]:
    records = torch.from_numpy(np.fromfile(path, np.uint8)).view(-1, 3073)
    return (records[:, 1:].reshape(-1, 3, 32, 32) - 120.0) / 64, records[:, 0].long()


torch.manual_seed(1)
is_resnet, steps = sys.argv[1] == "resnet", int(sys.argv[2])
if is_resnet:
    import timm

    model, rate = timm.create_model("resnet18.a1_in1k", pretrained=True, num_classes=10), 2e-3
    (x, y), (test_x, test_y) = map(images, sys.argv[3:])
else:
    from transformers import AutoModelForCausalLM, AutoTokenizer

    model, rate = AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2"), 1e-4
    tokens = torch.tensor(AutoTokenizer.from_pretrained("distilbert/distilgpt2").encode(Path(sys.argv[3]).read_text()))
    x, test_x = (part.unfold(0, 64, 64) for part in tokens.split(int(0.9 * len(tokens))))

optimizer = torch.optim.AdamW(model.train().parameters(), rate, fused=True)
schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: min((step + 1) / 5, 1, 2 - 2 * step / steps))
for _ in range(steps):
    rows = torch.randint(len(x), (32 if is_resnet else 2,))
    loss = cross_entropy(model(x[rows]), y[rows]) if is_resnet else model(x[rows], labels=x[rows]).loss
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    schedule.step()

with torch.no_grad():
    if is_resnet:
        print(f"held-out accuracy {(model.eval()(test_x).argmax(1) == test_y).float().mean():.2%}")
    else:
        print(f"held-out loss {model.eval()(test_x[::16], labels=test_x[::16]).loss:.4f}")
