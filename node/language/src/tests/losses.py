"""Losses of small models by transformers, for the tests. The tests write the models.

RUMORMILL_MODELS=/tmp/models cargo test -p rumormill-language transformers
python losses.py /tmp/models > losses.json   (torch 2.16, transformers 5.27)
"""

import json
import sys
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoModelForSequenceClassification


def classify(folder, rows, labels):
    model = AutoModelForSequenceClassification.from_pretrained(folder, trust_remote_code=True)
    longest = max(map(len, rows))
    padded = torch.tensor([row + [2] * (longest - len(row)) for row in rows])
    mask = torch.tensor([[1] * len(row) + [0] * (longest - len(row)) for row in rows])
    result = model.eval()(input_ids=padded, attention_mask=mask, labels=torch.tensor(labels))
    assert [model.config.id2label[label] for label in (0, 1)] == ["neg", "pos"]
    return result.loss.item()


def predict(folder, rows):
    model = AutoModelForCausalLM.from_pretrained(folder).eval()
    loss = torch.nn.CrossEntropyLoss(reduction="sum")
    total = sum(loss(model(torch.tensor([row])).logits[0, :-1], torch.tensor(row[1:])).item() for row in rows)
    return total / sum(len(row) - 1 for row in rows)


losses = {}
for folder in sorted(Path(sys.argv[1]).iterdir()):
    texts = json.loads((folder / "texts.json").read_text())
    with torch.no_grad():
        losses[folder.name] = classify(folder, **texts) if "labels" in texts else predict(folder, **texts)
json.dump(losses, sys.stdout, indent=1)
print()
