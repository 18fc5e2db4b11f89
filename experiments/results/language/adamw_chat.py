"""LoRA with AdamW in PyTorch, on the conversations that rumormill learns from.

python adamw_chat.py MODEL TRAIN.jsonl TEST.jsonl RATE

Trains adapters of rank 2 on the queries and values of the last six layers, with 1,024 conversations in minibatches of 16.
Prints the held-out loss per token of an answer, and the share of answers whose first token is right.
"""

import json
import sys

import torch
from peft import LoraConfig, get_peft_model
from torch.nn.functional import cross_entropy
from transformers import AutoModelForCausalLM, AutoTokenizer

BATCH, STEPS, LAYERS = 16, 64, range(24, 30)
folder, train, test, rate = sys.argv[1:4] + [float(sys.argv[4])]
torch.manual_seed(1)
tokenizer = AutoTokenizer.from_pretrained(folder)
model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
config = LoraConfig(r=2, lora_alpha=4, target_modules=["q_proj", "v_proj"], layers_to_transform=list(LAYERS))
model = get_peft_model(model, config)


def read(file):
    """The tokens of each question and of its answer, without the line break after the answer."""
    rows = []
    for line in open(file):
        messages = json.loads(line)["messages"]
        whole = tokenizer.apply_chat_template(messages, tokenize=False).rstrip("\n")
        question = tokenizer.apply_chat_template(messages[:-1], tokenize=False, add_generation_prompt=True)
        parts = question, whole[len(question):]
        rows.append([tokenizer(part, add_special_tokens=False).input_ids for part in parts])
    return rows


def predict(rows):
    """The logits before each token of the answers, and these tokens."""
    length = max(len(question) + len(answer) for question, answer in rows)
    tokens = torch.zeros(len(rows), length, dtype=torch.long)
    mask, labels = torch.zeros_like(tokens), torch.full_like(tokens, -100)
    for row, (question, answer) in enumerate(rows):
        end = len(question) + len(answer)
        tokens[row, :end] = torch.tensor(question + answer)
        mask[row, :end] = 1
        labels[row, len(question):end] = torch.tensor(answer)
    llama = model.base_model.model
    states = llama.model(input_ids=tokens, attention_mask=mask).last_hidden_state[:, :-1]
    labels = labels[:, 1:]
    return llama.lm_head(states[labels != -100]), labels[labels != -100]


examples = read(train)
optimizer = torch.optim.AdamW((p for p in model.parameters() if p.requires_grad), lr=rate, weight_decay=0.0)
for step in range(STEPS):
    for group in optimizer.param_groups:
        group["lr"] = rate * min(1, (step + 1) / 3, (STEPS - step) / (0.3 * STEPS))
    cross_entropy(*predict(examples[step * BATCH:][:BATCH])).backward()
    optimizer.step()
    optimizer.zero_grad()

loss, tokens, right, rows = 0.0, 0, 0, read(test)
with torch.no_grad():
    for row in rows:
        logits, labels = predict([row])
        loss += cross_entropy(logits, labels, reduction="sum").item()
        tokens += len(labels)
        right += int(logits[0].argmax() == labels[0])
print(f"loss {loss / tokens:.4f}, right {right / len(rows):.1%}")
