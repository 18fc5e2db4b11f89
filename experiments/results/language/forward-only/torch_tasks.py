"""The tasks of `tasks.py` in PyTorch, with the prompts that rumormill has."""

import csv
import json
from pathlib import Path
from typing import Any, NamedTuple

import torch
import transformers
from tasks import CLASSIFIERS, file

BLOCK_TOKENS = 128


class Row(NamedTuple):
    """The last tokens of a row predict its targets. These are tokens, or a class."""

    tokens: list[int]
    targets: list[int]


class Task:
    def __init__(self, folder: str, name: str) -> None:
        self.tokenizer: Any = transformers.AutoTokenizer.from_pretrained(folder, padding_side="left")
        self.model: Any = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
        self.model.requires_grad_(False)
        self.name = name
        self.train, self.test = self.read("train"), self.read("test")
        words = CLASSIFIERS[name].words.values() if name in CLASSIFIERS else []
        self.answers = [self.tokenizer.encode(" " + word)[0] for word in words]

    def read(self, split: str) -> list[Row]:
        text = Path(file(self.name, split)).read_text()
        encode = self.tokenizer.encode
        if self.name == "shakespeare":
            tokens = encode(text, verbose=False)
            blocks = [tokens[start : start + BLOCK_TOKENS] for start in range(0, len(tokens) - BLOCK_TOKENS + 1, BLOCK_TOKENS)]
            return [Row(block[:-1], block[1:]) for block in blocks]
        if self.name == "chat":
            return [self.conversation(json.loads(line)["messages"]) for line in text.splitlines()]
        template, words = CLASSIFIERS[self.name]
        rows = list(csv.reader(text.splitlines()))[1:]
        return [Row(encode(template.format(text)), [list(words).index(label)]) for text, label in rows]

    def conversation(self, messages: list[dict[str, str]]) -> Row:
        render = self.tokenizer.apply_chat_template
        prompt = self.tokenizer.encode(render(messages[:-1], tokenize=False, add_generation_prompt=True))
        tokens = self.tokenizer.encode(render(messages, tokenize=False))
        return Row(tokens[:-1], tokens[len(prompt) :])

    def states(self, rows: list[Row]) -> torch.Tensor:
        """The last hidden states that predict the rows' targets."""
        batch = self.tokenizer.pad({"input_ids": [row.tokens for row in rows]}, return_tensors="pt")
        states = self.model.model(**batch, use_cache=False).last_hidden_state
        return torch.cat([of_row[-len(row.targets) :] for of_row, row in zip(states, rows, strict=True)]).float()

    def logits(self, rows: list[Row]) -> torch.Tensor:
        output: torch.Tensor = self.model.lm_head.weight
        return self.states(rows) @ (output[self.answers] if self.answers else output).T

    def loss(self, rows: list[Row]) -> torch.Tensor:
        return torch.nn.functional.cross_entropy(self.logits(rows), targets(rows))

    def quality(self, rows: list[Row]) -> tuple[float, float]:
        """The mean loss, and the accuracy in %."""
        loss = right = 0.0
        for batch in batches(rows):
            logits = self.logits(batch)
            loss += torch.nn.functional.cross_entropy(logits, targets(batch), reduction="sum").item()
            right += (logits.argmax(1) == targets(batch)).sum().item()
        count = len(targets(rows))
        return loss / count, 100 * right / count


def targets(rows: list[Row]) -> torch.Tensor:
    return torch.tensor([target for row in rows for target in row.targets])


def batches(rows: list[Row]) -> list[list[Row]]:
    """Rows of about the same length, which need little padding."""
    rows = sorted(rows, key=lambda row: len(row.tokens))
    size = max(1, 1024 // len(rows[len(rows) // 2].tokens))
    return [rows[start : start + size] for start in range(0, len(rows), size)]
