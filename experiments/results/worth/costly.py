"""Measures what machines are worth if a loss is costly. Prints a line of CSV for each run.

Each member is a `node` process with a Python program whose loss sleeps for each training row. So two cores can
play many machines. The package `rumormill` must be importable.
"""

import argparse
import csv
import gzip
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

sys.path.insert(0, str(Path(__file__).parent.parent / "pytorch"))
import hosts

Array = NDArray[Any]
COLUMNS = "task scale links members row_ms seed accuracy seconds rounds busy rounds_left_out"
PIXELS = 197
CLASSES = 10
SIGNS = np.array([-1, 1], np.float32)

# The folder of each task's images, and its hidden units.
TASKS = {"softmax": ("mnist", 0), "mlp": ("fashion-mnist", 12)}


@dataclass
class Task:
    """A classifier of images with 14 by 14 pixels. Its weights are `scale` times as large as usual."""

    x: Array
    y: Array
    test_x: Array
    test_y: Array
    hidden: int
    scale: float

    def first_weights(self, seed: int) -> Array:
        if not self.hidden:
            return np.zeros(PIXELS * CLASSES, np.float32)
        normal = np.random.default_rng(seed).normal
        layers = [normal(0, (2 / PIXELS) ** 0.5, PIXELS * self.hidden), normal(0, self.hidden**-0.5, self.hidden * CLASSES)]
        return (self.scale * np.concatenate(layers)).astype(np.float32)

    def forward(self, weights: Array, x: Array) -> tuple[Array, Array]:
        """The inputs of the last layer, and the logarithms of the classes' probabilities."""
        first, last = np.split(weights / np.float32(self.scale), [PIXELS * self.hidden])
        inputs = np.maximum(x @ first.reshape(PIXELS, -1), 0) if self.hidden else x
        logits = (inputs @ last.reshape(-1, CLASSES)).astype(np.float64)
        logits -= logits.max(-1, keepdims=True)
        return inputs, logits - np.log(np.exp(logits).sum(-1, keepdims=True))

    def quality(self, weights: Array, x: Array, y: Array) -> tuple[float, float]:
        """The loss and the accuracy."""
        logs = self.forward(weights, x)[1]
        return float(-logs[np.arange(len(y)), y].mean()), float((logs.argmax(1) == y).mean())

    def gradients(self, weights: Array, batches: Array) -> Array:
        """The gradient of each minibatch, up to a common factor."""
        x = self.x[batches]
        inputs, logs = self.forward(weights, x)
        errors = (np.exp(logs) - np.eye(CLASSES)[self.y[batches]]).astype(np.float32)
        layers: list[Array] = [inputs.transpose(0, 2, 1) @ errors]
        if self.hidden:
            last = weights[PIXELS * self.hidden :].reshape(-1, CLASSES) / np.float32(self.scale)
            layers.insert(0, x.transpose(0, 2, 1) @ (errors @ last.T * (inputs > 0)))
        return np.concatenate([layer.reshape(len(batches), -1) for layer in layers], 1)


def images(folder: Path, name: str, count: int) -> tuple[Array, Array]:
    pixels = np.frombuffer(gzip.decompress((folder / f"{name}-images-idx3-ubyte.gz").read_bytes()), np.uint8, offset=16)
    labels = np.frombuffer(gzip.decompress((folder / f"{name}-labels-idx1-ubyte.gz").read_bytes()), np.uint8, offset=8)
    x = pixels[: count * 784].reshape(-1, 14, 2, 14, 2).mean((2, 4)).reshape(count, -1) / 255
    return np.c_[x - x.mean(0), np.full(count, 0.3)].astype(np.float32), labels[:count]


def serve(row_s: float, seed: int) -> None:
    """The program of a member. It notes the rows of each call, once the nodes have been started."""
    import rumormill

    task = Task(**{name: value if value.ndim else value.item() for name, value in np.load("task.npz").items()})
    model = {"weights": task.first_weights(seed)}
    is_counted = Path("begun").exists()
    calls = open(f"calls-{os.getpid()}", "w", buffering=1)

    def loss(rows: Array) -> float:
        time.sleep(row_s * len(rows))
        if is_counted:
            print(len(rows), file=calls)
        return task.quality(model["weights"], task.x[rows], task.y[rows])[0]

    def evaluate(rows: Array) -> tuple[float, float]:
        return task.quality(model["weights"], task.test_x[rows], task.test_y[rows])

    rumormill.serve(model, loss, rows=len(task.x), evaluate=evaluate, test_rows=len(task.test_x))


def measure(task: Task, members: int, seed: int, args: argparse.Namespace) -> dict[str, Any]:
    """A run of separate processes with default flags. The last `args.liars` members flip signs."""
    np.savez("task.npz", **vars(task))
    model = ["--program", f"{sys.executable} {Path(__file__).resolve()} serve {args.row_ms / 1000} {seed}"]
    init = [args.program, "init", f"--members={members}", "--method=spsa", f"--seconds={args.seconds}", f"--seed={seed}"]
    subprocess.run([*init, *model, "--lab"], check=True, capture_output=True)
    Path("liar.toml").write_text(Path("run.toml").read_text() + '\n[faults]\nkind = "sign-flip"\n')
    Path("begun").touch()
    is_slow = args.links == "slow"
    began = time.monotonic()
    with hosts.hosts(members, mbit=1, round_trip_ms=100, mtu=1500) if is_slow else nullcontext():
        nodes = []
        for node in range(members):
            own, first = (hosts.address(node), hosts.address(0)) if is_slow else ("127.0.0.1", "127.0.0.1")
            command = ["ip", "netns", "exec", hosts.name(node)] if is_slow else []
            command += [args.program, "node", "--json", "--no-page", "--no-mdns", f"--data-dir={node}", *model]
            command += [f"--listen=/ip4/{own}/tcp/{args.port + node}", f"--peer={first}:{args.port}"]
            command += ["--run=liar.toml"] if node >= members - args.liars else []
            nodes.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True))
        summaries = [json.loads(node.communicate()[0]) for node in nodes][: members - args.liars]
    assert len({summary["state_hash"] for summary in summaries}) == 1, "the models differ"
    rows = sum(int(line) for file in Path().glob("calls-*") for line in file.read_text().split())
    honest = {summary["peer_id"] for summary in summaries}
    return {
        "accuracy": round(summaries[0]["accuracy"], 4),
        "seconds": round(time.monotonic() - began),
        "rounds": summaries[0]["round"],
        "busy": round(rows * args.row_ms / 1000 / members / args.seconds, 2),
        "rounds_left_out": sum(member["rounds_left_out"] for member in summaries[0]["members"] if member["node"] in honest),
    }


def ideal(task: Task, members: int, seed: int, args: argparse.Namespace) -> dict[str, Any]:
    """Plain SPSA without a network or a defense, with 16 probes of 4 rows. Its learning rate is the best of five by the test rows."""
    rounds = int(1000 * args.seconds / args.row_ms) // (4 * 17)
    first = task.first_weights(seed)
    signs = np.random.default_rng(0).choice(SIGNS, (4096, len(first)))
    accuracies = []
    for walk in 0.125, 0.25, 0.5, 1, 2:
        rng = np.random.default_rng(seed)
        weights = before = first
        size = 0.0
        for done in range(rounds):
            # Several members measure at a model that is one round old.
            gradients = task.gradients(before if members > 1 else weights, rng.integers(len(task.x), size=(members, 4)))
            pattern = rng.choice(SIGNS, len(first))
            directions = signs[rng.integers(len(signs), size=(members, 16))]
            values = (directions @ (gradients * pattern)[..., None]).ravel()
            size += ((values**2).mean() - size) * max(0.02, 1 / (done + 1))
            rate = task.scale * walk * 2 * (1 - done / rounds) / np.sqrt(rounds * len(values) * size)
            before, weights = weights, weights - np.float32(rate) * (values @ directions.reshape(len(values), -1)) * pattern
        accuracies.append(task.quality(weights, task.test_x, task.test_y)[1])
    return {"links": "ideal", "accuracy": round(max(accuracies), 4), "seconds": round(args.seconds), "rounds": rounds}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the whole path of rumormill, or `ideal` for tuned SPSA without a network")
    parser.add_argument("data", type=Path, help="a folder with the folders mnist and fashion-mnist")
    parser.add_argument("--task", choices=TASKS, default="softmax")
    parser.add_argument("--scale", type=float, default=1, help="the factor by which the weights are larger")
    parser.add_argument("--links", choices=["loopback", "slow"], default="loopback", help="slow: 50 ms and 1 Mbit/s; needs root")
    parser.add_argument("--members", type=int, nargs="+", default=[1, 4, 16])
    parser.add_argument("--liars", type=int, default=0)
    parser.add_argument("--row-ms", type=float, default=4)
    parser.add_argument("--seconds", type=float, default=240)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--port", type=int, default=7400)
    args = parser.parse_args()
    name, hidden = TASKS[args.task]
    task = Task(*images(args.data / name, "train", 10_000), *images(args.data / name, "t10k", 4000), hidden, args.scale)
    table = csv.DictWriter(sys.stdout, COLUMNS.split(), lineterminator="\n")
    table.writeheader()
    for members in args.members:
        for seed in args.seeds:
            with tempfile.TemporaryDirectory() as folder:
                os.chdir(folder)
                os.environ.update(XDG_DATA_HOME=folder, OPENBLAS_NUM_THREADS="1")
                figures = (ideal if args.program == "ideal" else measure)(task, members, seed, args)
            case = {"task": args.task, "scale": args.scale, "links": args.links, "members": members, "row_ms": args.row_ms}
            table.writerow({**case, "seed": seed, **figures})
            sys.stdout.flush()


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        serve(float(sys.argv[2]), int(sys.argv[3]))
    else:
        main()
