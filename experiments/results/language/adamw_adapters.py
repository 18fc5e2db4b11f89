"""Fine-tunes MiniLM with AdamW in PyTorch: the parameters, texts and number of examples of rumormill's runs.

usage: adamw_adapters.py MODEL_FOLDER TRAIN.tsv.gz TEST.tsv.gz [RANK RATE STEPS ROWS SEED]

Like rumormill, it trains LoRA of the query and value matrices, and a linear layer on the mean over a text's tokens.
"""

import csv
import gzip
import sys
import time

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModel, AutoTokenizer

folder, train, test = sys.argv[1:4]
rank, rate, steps, rows, seed = (kind(a) for kind, a in zip((int, float, int, int, int), sys.argv[4:] + "2 1e-3 504 128 1".split()[len(sys.argv) - 4 :]))
torch.manual_seed(seed)
tokenizer = AutoTokenizer.from_pretrained(folder)


def read(path):
    with gzip.open(path, "rt") as file:
        labels, texts = zip(*list(csv.reader(file, delimiter="\t", quoting=csv.QUOTE_NONE))[1:])
    return tokenizer(list(texts), truncation=True, max_length=128)["input_ids"], torch.tensor([int(label) for label in labels])


class Classifier(torch.nn.Module):
    def __init__(self):
        super().__init__()
        modules = LoraConfig(r=rank, lora_alpha=2 * rank, target_modules=["query", "value"])
        self.encoder = get_peft_model(AutoModel.from_pretrained(folder, add_pooling_layer=False), modules)
        self.head = torch.nn.Linear(self.encoder.config.hidden_size, 2)
        torch.nn.init.zeros_(self.head.weight)
        torch.nn.init.zeros_(self.head.bias)

    def forward(self, texts):
        ids = torch.nn.utils.rnn.pad_sequence([torch.tensor(t) for t in texts], batch_first=True)
        mask = torch.nn.utils.rnn.pad_sequence([torch.ones(len(t)) for t in texts], batch_first=True)
        states = self.encoder(input_ids=ids, attention_mask=mask).last_hidden_state * mask[..., None]
        return self.head(torch.nn.functional.normalize(states.sum(1), dim=-1) * states.shape[-1] ** 0.5)


def parts(texts, size=32):
    """Texts of similar length together, so that little padding is computed."""
    order = torch.tensor(sorted(range(len(texts)), key=lambda i: len(texts[i])))
    return order.split(size)


train, test = read(train), read(test)
model = Classifier().eval()  # No dropout, as in rumormill.
trained = [p for p in model.parameters() if p.requires_grad]
optimizer = torch.optim.AdamW(trained, lr=rate, weight_decay=0.0)
began = time.time()
for step in range(steps):
    for group in optimizer.param_groups:
        group["lr"] = rate * min(1, (step + 1) / 20, (1 - step / steps) / 0.3)
    chosen = torch.randint(len(train[0]), (rows,))
    texts = [train[0][i] for i in chosen]
    for part in parts(texts):
        logits = model([texts[i] for i in part])
        torch.nn.functional.cross_entropy(logits, train[1][chosen[part]], reduction="sum").div(rows).backward()
    optimizer.step()
    optimizer.zero_grad()
seconds = time.time() - began
with torch.inference_mode():
    order = parts(test[0])
    logits = torch.cat([model([test[0][i] for i in part]) for part in order])
labels = test[1][torch.cat(order)]
loss = torch.nn.functional.cross_entropy(logits, labels)
accuracy = (logits.argmax(1) == labels).float().mean()
print(f"rank {rank}, {sum(p.numel() for p in trained)} parameters, rate {rate}, {steps} x {rows} examples: {accuracy:.2%}, loss {loss:.4f}, {seconds:.0f} s")
