"""PEFT adapters for a Hugging Face model: python adapters.py MODEL TEXTS.csv, with the columns text and label"""

import csv
import sys
from typing import Any

import rumormill
import torch
from peft import LoraConfig, get_peft_model
from torch import Tensor
from transformers import AutoModelForSequenceClassification, AutoTokenizer


def train(name: str, path: str, **flags: Any) -> dict[str, Any]:
    with open(path, newline="", encoding="utf-8") as file:
        table = list(csv.DictReader(file))
    classes = sorted({row["label"] for row in table})
    labels = torch.tensor([classes.index(row["label"]) for row in table])
    tokenizer = AutoTokenizer.from_pretrained(name)
    torch.manual_seed(1)  # PEFT keeps a frozen copy of the random head, and friends need the same one.
    base = AutoModelForSequenceClassification.from_pretrained(name, num_labels=len(classes))
    model = get_peft_model(base, LoraConfig(task_type="SEQ_CLS", r=2)).train()

    def evaluate(rows: Tensor) -> tuple[Tensor, Tensor]:
        texts = [table[row]["text"] for row in rows]
        tokens = tokenizer(texts, padding=True, truncation=True, max_length=64, return_tensors="pt")
        output = model(**tokens, labels=labels[rows])
        return output.loss, (output.logits.argmax(1) == labels[rows]).float().mean()

    result = rumormill.local(
        model, lambda rows: evaluate(rows)[0], rows=len(table), evaluate=evaluate, batch=16, **flags
    )
    model.save_pretrained("adapter")
    return result


if __name__ == "__main__":
    train(sys.argv[1], sys.argv[2], nodes=2, rounds=200)
