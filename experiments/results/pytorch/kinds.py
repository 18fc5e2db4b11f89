"""Plain scripts of several kinds, for `worth.py` and `tuned.py`: python kinds.py KIND DATA

DATA has the folders tinyshakespeare, fashion-mnist, cifar10-jpeg-subset, agnews and libsvm. Each script ends with a
held-out figure, of which less is better.
"""

import argparse
import gzip
import math
import runpy
import sysconfig
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import avg_pool2d, binary_cross_entropy_with_logits, cross_entropy, mse_loss

ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "node/python/examples/gpt.py"
MINILM = "sentence-transformers/all-MiniLM-L6-v2"


class Task(NamedTuple):
    model: nn.Module
    optimizers: list[torch.optim.Optimizer]
    loss: Callable[[], Tensor]
    held_out: Callable[[], Tensor]


def adamw(parameters: Any, rate: float, decay: float = 0.01) -> torch.optim.Optimizer:
    return torch.optim.AdamW(parameters, rate, betas=(0.9, 0.99), weight_decay=decay, fused=True)


def draw(rows: int, batch: int) -> Tensor:
    return torch.randint(rows, (args.batches * batch,))


def gpt(raw: bytes | None = None) -> Task:
    classes: dict[str, Any] = {}
    exec(EXAMPLE.read_text().partition("parser = ")[0], classes)
    raw = raw or (args.data / "tinyshakespeare/input.txt").read_bytes()
    letters = bytes(sorted(set(raw)))
    numbered = raw.translate(bytes.maketrans(letters, bytes(range(len(letters)))))
    text = torch.frombuffer(bytearray(numbered), dtype=torch.uint8)
    train, test = text[:-110_000].unfold(0, 65, 1), text[-110_000:].unfold(0, 65, 128)
    model = classes["GPT"](len(letters), 64, 2)
    optimizers = [adamw(model.parameters(), 6e-3, 0.1)]
    return Task(model, optimizers, lambda: model(train[draw(len(train), 12)].long()), lambda: model(test.long()))


def code() -> Task:
    """The GPT on Python's standard library, in pieces of 2,000 letters. No run sees as many letters as it has."""
    files = sorted(Path(sysconfig.get_path("stdlib")).rglob("*.py"))
    whole = b"".join(file.read_text("ascii", "ignore").encode() for file in files if "-packages" not in str(file))
    starts = np.random.default_rng(0).permutation(len(whole) // 2000) * 2000
    return gpt(b"".join(whole[start : start + 2000] for start in starts))


def muon() -> Task:
    task = gpt()
    inner = {name: value for name, value in task.model.named_parameters() if name.count(".") > 2 and value.dim() == 2}
    others = [value for name, value in task.model.named_parameters() if name not in inner]
    optimizer = torch.optim.Muon(inner.values(), 6e-3, adjust_lr_fn="match_rms_adamw")
    return task._replace(optimizers=[adamw(others, 6e-3, 0.1), optimizer])


def lstm() -> Task:
    """An LSTM learns the letters of tiny Shakespeare. Its learning rate leaves little room for longer steps."""
    text = torch.frombuffer(bytearray((args.data / "tinyshakespeare/input.txt").read_bytes()), dtype=torch.uint8)
    train, test = text[:-110_000].unfold(0, 17, 1), text[-110_000:].unfold(0, 17, 64)
    letters, memory, head = nn.Embedding(128, 48), nn.LSTM(48, 128, batch_first=True), nn.Linear(128, 128)

    def loss(rows: Tensor) -> Tensor:
        logits = head(memory(letters(rows[:, :-1].long()))[0])
        return cross_entropy(logits.flatten(0, 1), rows[:, 1:].long().flatten())

    model = nn.ModuleList([letters, memory, head])
    return Task(model, [adamw(model.parameters(), 2e-2)], lambda: loss(train[draw(len(train), 12)]), lambda: loss(test))


def numbers(name: str, skip: int = 0) -> Tensor:
    return torch.from_numpy(np.frombuffer(gzip.decompress((args.data / name).read_bytes()), np.uint8)[skip:].copy())


def fashion(part: str) -> tuple[Tensor, Tensor]:
    images = numbers(f"fashion-mnist/{part}-images-idx3-ubyte.gz", 16).view(-1, 784)
    return images, numbers(f"fashion-mnist/{part}-labels-idx1-ubyte.gz", 8).long()


class Residual(nn.Module):
    def __init__(self, inputs: int, outputs: int, stride: int) -> None:
        super().__init__()
        self.path = nn.Sequential(convolution(inputs, outputs, stride), nn.ReLU(), convolution(outputs, outputs, 1))
        self.shortcut = nn.Identity() if stride == 1 else nn.Conv2d(inputs, outputs, 1, stride)

    def forward(self, x: Tensor) -> Tensor:
        return torch.relu(self.path(x) + self.shortcut(x))


def convolution(inputs: int, outputs: int, stride: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs))


def resnet() -> Task:
    def read(name: str) -> tuple[Tensor, Tensor]:
        records = numbers(f"cifar10-jpeg-subset/{name}.bin.gz").view(-1, 3073)
        return avg_pool2d((records[:, 1:].reshape(-1, 3, 32, 32) - 120.0) / 64, 2), records[:, 0].long()

    def loss() -> Tensor:
        rows = draw(len(x), 32)
        return cross_entropy(model(x[rows].flip(3) if torch.rand(()) < 0.5 else x[rows]), y[rows])

    (x, y), (test_x, test_y) = read("data_batch_10k"), read("test_batch_2k")
    layers = convolution(3, 32, 2), nn.ReLU(), Residual(32, 32, 1), Residual(32, 64, 2)
    model = nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(64, 10))
    optimizer = torch.optim.SGD(model.parameters(), 0.1, 0.9, weight_decay=5e-4, nesterov=True)
    return Task(model, [optimizer], loss, lambda: cross_entropy(model(test_x), test_y))


def shards() -> Task:
    """The classes of the members' rows differ, by a Dirichlet distribution of 0.3. One machine has all rows."""
    (x, y), (test_x, test_y) = fashion("train"), fashion("t10k")
    shares = torch.from_numpy(np.random.default_rng(args.seed).dirichlet([0.3] * args.members, 10))
    own = (torch.multinomial(shares[y], 1)[:, 0] == args.member).nonzero()[:, 0]
    model = nn.Sequential(nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10))

    def loss(images: Tensor, labels: Tensor) -> Tensor:
        return cross_entropy(model(images / 128 - 0.5), labels)

    def train() -> Tensor:
        rows = own[draw(len(own), 64)]
        return loss(x[rows], y[rows])

    return Task(model, [adamw(model.parameters(), 2e-3)], train, lambda: loss(test_x, test_y))


def vae() -> Task:
    (x, _), (test_x, _) = fashion("train"), fashion("t10k")
    encoder = nn.Sequential(nn.Linear(784, 200), nn.ReLU(), nn.Linear(200, 40))
    decoder = nn.Sequential(nn.Linear(20, 200), nn.ReLU(), nn.Linear(200, 784))

    def loss(images: Tensor) -> Tensor:
        mean, log_variance = encoder(images / 255).chunk(2, 1)
        logits = decoder(mean + torch.randn_like(mean) * (log_variance / 2).exp())
        divergence: Tensor = (mean.square() + log_variance.exp() - log_variance - 1).sum() / 2
        return (binary_cross_entropy_with_logits(logits, images / 255, reduction="sum") + divergence) / len(images)

    model = nn.ModuleList([encoder, decoder])
    return Task(model, [adamw(model.parameters(), 2e-3)], lambda: loss(x[draw(len(x), 128)]), lambda: loss(test_x))


def tune(rank: int = 0) -> Task:
    """MiniLM learns the topics of news, in all its layers but the embeddings, or in adapters."""
    from transformers import AutoModelForSequenceClassification, AutoTokenizer

    def read(name: str, count: int) -> tuple[Tensor, Tensor]:
        lines = gzip.decompress((args.data / "agnews" / name).read_bytes()).decode().splitlines()
        texts, labels = zip(*[line.rsplit("\t", 1) for line in lines if "\t" in line][:count], strict=True)
        tokens = tokenizer(list(texts), max_length=24, truncation=True, padding=True, return_tensors="pt").input_ids
        return tokens, torch.from_numpy(np.unique(labels, return_inverse=True)[1])

    def loss(tokens: Tensor, labels: Tensor) -> Tensor:
        return cross_entropy(model(tokens, attention_mask=tokens > 0).logits, labels)

    def train() -> Tensor:
        rows = draw(len(x), 8)
        return loss(x[rows], y[rows])

    tokenizer = AutoTokenizer.from_pretrained(MINILM)
    (x, y), (test_x, test_y) = read("dev.tsv.gz", 10_000), read("test.tsv.gz", 1000)
    model = AutoModelForSequenceClassification.from_pretrained(MINILM, num_labels=4).train()
    model.bert.embeddings.requires_grad_(False)
    if rank:
        from peft import LoraConfig, get_peft_model

        model = get_peft_model(model, LoraConfig(task_type="SEQ_CLS", r=rank, lora_alpha=2 * rank))
    trained = [value for value in model.parameters() if value.requires_grad]
    return Task(model, [adamw(trained, 2e-3 if rank else 2e-4)], train, lambda: loss(test_x, test_y))


def lora() -> Task:
    return tune(rank=32)


def ppo() -> Task:
    """PPO swings a pendulum up. The figure is the cost of an episode."""

    def network() -> nn.Module:
        return nn.Sequential(nn.Linear(3, 64), nn.Tanh(), nn.Linear(64, 64), nn.Tanh(), nn.Linear(64, 1))

    def play(count: int, noise: float) -> list[Tensor]:
        angle, speed, steps = math.pi * (2 * torch.rand(count) - 1), 2 * torch.rand(count) - 1, []
        for _ in range(100):
            seen = torch.stack([angle.cos(), angle.sin(), speed / 4], 1)
            mean = actor(seen)[:, 0]
            action = mean + noise * torch.randn(count)
            cost = ((angle + math.pi) % (2 * math.pi) - math.pi).square() + 0.1 * speed.square()
            speed = (speed + 0.75 * angle.sin() + 0.3 * action.clamp(-1, 1)).clamp(-8, 8)
            angle = angle + 0.05 * speed
            steps.append((seen, action, mean, cost))
        return [torch.stack(column) for column in zip(*steps, strict=True)]

    def losses() -> Iterator[Tensor]:
        while True:
            with torch.no_grad():
                seen, actions, means, costs = play(32 * args.batches, 0.6)
                values = critic(seen)[..., 0]
                advantages = torch.zeros_like(values)
                for at in reversed(range(99)):
                    advantages[at] = 0.95 * (values[at + 1] + 0.9 * advantages[at + 1]) - costs[at] / 50 - values[at]
                columns = [own[:-1].flatten(0, 1) for own in (seen, actions, means, advantages, values + advantages)]
            for _ in range(24):
                rows = draw(len(columns[0]), 512)
                state, action, mean, advantage, target = (own[rows] for own in columns)
                advantage = (advantage - advantage.mean()) / advantage.std()
                ratio = (((action - mean).square() - (action - actor(state)[:, 0]).square()) / (2 * 0.6**2)).exp()
                gain = torch.minimum(ratio * advantage, ratio.clamp(0.8, 1.2) * advantage)
                yield ((critic(state)[:, 0] - target).square() - gain).mean()

    actor, critic = network(), network()
    model = nn.ModuleList([actor, critic])
    return Task(model, [adamw(model.parameters(), 2e-3)], losses().__next__, lambda: play(2000, 0)[3].sum(0).mean())


def table(x: Tensor, y: Tensor, rows: int) -> Task:
    """An MLP learns the first rows of a table."""

    def loss(some: Tensor | slice) -> Tensor:
        return (mse_loss if y.is_floating_point() else cross_entropy)(model(x[some]), y[some])

    outputs = 1 if y.is_floating_point() else int(y.max()) + 1
    model = nn.Sequential(nn.Linear(x.shape[1], 64), nn.ReLU(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, outputs))
    optimizer = adamw(model.parameters(), 1e-3, 0)
    return Task(model, [optimizer], lambda: loss(draw(rows, 32)), lambda: loss(slice(rows, None)))


def noisy(rows: int = 600) -> Task:
    """A regression with noisy targets, whose signal lies in one direction."""
    x = torch.randn(rows + 5000, 48)
    return table(x, 1.5 * (x @ torch.randn(48, 1) / 7).tanh() + 0.5 * torch.randn(len(x), 1), rows)


def stream() -> Task:
    """The same with more rows than a run sees."""
    return noisy(100_000)


def few() -> Task:
    """Four classes that overlap, with 500 rows."""
    y = torch.randint(4, (5500,))
    return table(0.25 * torch.randn(4, 64)[y] + torch.randn(len(y), 64), y, 500)


def adult() -> Task:
    lines = [line.split() for line in gzip.decompress((args.data / "libsvm/a9a.gz").read_bytes()).splitlines()[:7000]]
    x = torch.zeros(len(lines), 124)
    for row, line in enumerate(lines):
        x[row, [int(cell.partition(b":")[0]) for cell in line[1:]]] = 1
    return table(x, torch.tensor([int(float(line[0]) > 0) for line in lines]), 2000)


KINDS = gpt, code, muon, lstm, resnet, shards, vae, tune, lora, ppo, noisy, stream, few, adult

parser = argparse.ArgumentParser()
parser.add_argument("kind", choices=[kind.__name__ for kind in KINDS])
parser.add_argument("--rate", type=float, help="instead of the kind's learning rate")
parser.add_argument("data", type=Path)
for flag, default in {"steps": 600, "seed": 1, "step-s": 0.0, "member": 0, "members": 1, "batches": 1}.items():
    parser.add_argument(f"--{flag}", type=type(default), default=default)
args = parser.parse_args()

# Many scripts start on few cores. Only Hugging Face needs PyTorch's compiler, which is slow to import.
if args.kind not in ("tune", "lora"):
    runpy.run_path(str(ROOT / "tests/evenings/quick_torch.py"))
torch.set_num_threads(1)
torch.set_flush_denormal(True)
torch.manual_seed(args.seed)
task: Task = globals()[args.kind]()
for group in (group for own in task.optimizers for group in own.param_groups):
    group["lr"] = args.rate or group["lr"]
schedules = [
    torch.optim.lr_scheduler.LambdaLR(own, lambda step: min(20 * (step + 1) / args.steps, 1, 2 - 2 * step / args.steps))
    for own in task.optimizers
]
due = began = 0.0
for _ in range(args.steps):
    task.model.zero_grad()
    # A run watches a variable `loss`, but that of PPO need not fall.
    objective = task.loss()
    loss = None if args.kind == "ppo" else objective
    objective.backward()
    nn.utils.clip_grad_norm_(task.model.parameters(), 1e9 if args.kind in ("resnet", "vae") else 1.0, foreach=True)
    # Each step is padded to a fixed time, as if a GPU took it.
    due = max(due, time.monotonic() - 3 * args.step_s) + args.step_s
    time.sleep(max(0, due - time.monotonic()))
    for optimizer, schedule in zip(task.optimizers, schedules, strict=True):
        optimizer.step()
        schedule.step()
    if not began:
        # The first step has waited for the run's start. The next ones must not make up for that.
        due = began = time.monotonic()

if args.member == 0:
    print(f"seconds {time.monotonic() - began:.0f}")
    torch.manual_seed(0)
    task.model.eval()
    with torch.no_grad():
        print(f"held-out loss {task.held_out():.4f}")
