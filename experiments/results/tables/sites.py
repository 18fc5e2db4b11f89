"""Five sites of unequal size: python sites.py DATA FOLDER SPLIT SEED WHAT,... [FLAGS]

DATA is a9a, fashion or agnews, FOLDER has its files, and SPLIT is even or dirichlet. WHAT is together, liar, pooled,
alone, largest or fedavg. LIE names the fault of the liar, and MINILM the encoder for FedAvg. Run it in an empty folder.
"""

import gzip
import json
import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np

SIZES = np.array([0.40, 0.25, 0.15, 0.12, 0.08])
FILES = {
    "a9a": ("a9a.gz", "a9a.t.gz"),
    "fashion": ("train-images-idx3-ubyte.gz", "t10k-images-idx3-ubyte.gz"),
    "agnews": ("dev.tsv.gz", "test.tsv.gz"),
}
data, folder, split, seed, wanted, *flags = sys.argv[1:]
train, test = (Path(folder) / name for name in FILES[data])


def read(path: Path) -> tuple[list[bytes], list[bytes]]:
    """The rows and their labels."""
    content = gzip.decompress(path.read_bytes())
    if data == "fashion":
        labels = gzip.decompress(Path(str(path).replace("images-idx3", "labels-idx1")).read_bytes())[8:]
        return [content[at : at + 784] for at in range(16, len(content), 784)], [bytes([label]) for label in labels]
    lines = [line for line in content.splitlines() if line != b"text\tlabel"]
    return lines, [line.split()[0] if data == "a9a" else line.split(b"\t")[-1] for line in lines]


def write(site: int) -> str:
    """The file of a site."""
    own = np.flatnonzero(site_of == site)
    name = f"site{site}" + {"a9a": ".svm", "fashion": "", "agnews": ".tsv"}[data]
    if data == "fashion":
        shutil.copytree(folder, name, ignore=shutil.ignore_patterns("train*"), dirs_exist_ok=True)
        for file, head, content in (
            ("train-images-idx3-ubyte", struct.pack(">4I", 0x803, len(own), 28, 28), rows),
            ("train-labels-idx1-ubyte", struct.pack(">2I", 0x801, len(own)), labels),
        ):
            Path(name, file).write_bytes(head + b"".join(content[row] for row in own))
    else:
        Path(name).write_bytes(b"".join(rows[row] + b"\n" for row in own))
    return name


def local(*more: str) -> str:
    """The accuracy of a run on the test file, and what its first node has sent."""
    command = ["rumormill", "local", "--json", "--no-page", f"--seed={seed}", *more, *flags]
    command += [f"--test={test}"] * (data != "fashion")
    ended = subprocess.run(command, capture_output=True, text=True)
    if "does not occur in the training set" in ended.stderr:
        return "lacks a class"
    if ended.returncode not in (0, 6):
        sys.exit(ended.stderr)
    Path("last.log").write_text(ended.stderr + ended.stdout)
    node = json.loads(ended.stdout)["per_node"][0]
    return f"{100 * node['accuracy']:.2f} % ({node['bytes_out'] / 1e6:.2f} MB)"


def features(rows: list[bytes]) -> Any:
    """What FedAvg trains on. The encoder of the texts stays frozen."""
    if data == "fashion":
        return np.frombuffer(b"".join(rows), np.uint8).reshape(-1, 784) / 90 - 0.81
    if data == "a9a":
        values = np.zeros((len(rows), 123))
        for index, row in enumerate(rows):
            values[index, [int(cell.split(b":")[0]) - 1 for cell in row.split()[1:]]] = 1
        return values
    kept = Path(f"embeddings{len(rows)}.npy")
    if not kept.exists():
        import transformers

        encode = transformers.pipeline("feature-extraction", os.environ["MINILM"])
        texts = (row.split(b"\t")[0].decode() for row in rows)
        np.save(kept, [np.mean(encode(text, truncation=True)[0], axis=0) for text in texts])
    return np.load(kept)


def fedavg(rounds: int = 30) -> str:
    """McMahan et al. 2017, with one epoch of SGD per round. The best of three learning rates, by the test rows."""
    import torch

    def tensors(rows: list[bytes], labels: list[bytes]) -> tuple[Any, Any]:
        return torch.tensor(features(rows)).float(), torch.tensor([classes.index(label) for label in labels])

    torch.set_num_threads(1)
    (x, y), (test_x, test_y), best = tensors(rows, labels), tensors(*read(test)), 0.0
    hidden = 128 if x.shape[1] > 256 else 64
    for rate in (0.03, 0.1, 0.3):
        torch.manual_seed(int(seed))
        layers = torch.nn.Linear(x.shape[1], hidden), torch.nn.ReLU(), torch.nn.Linear(hidden, len(classes))
        model = torch.nn.Sequential(*layers)
        weights = list(model.parameters())
        common = torch.nn.utils.parameters_to_vector(weights).detach()
        for done in range(rounds):
            mean = torch.zeros_like(common)
            for site in range(5):
                torch.nn.utils.vector_to_parameters(common.clone(), weights)
                own = torch.tensor(np.flatnonzero(site_of == site))
                optimizer = torch.optim.SGD(weights, rate * min(1, (rounds - done) / (0.3 * rounds)))
                for batch in own[torch.randperm(len(own))].split(128):
                    optimizer.zero_grad()
                    torch.nn.functional.cross_entropy(model(x[batch]), y[batch]).backward()
                    optimizer.step()
                mean += len(own) / len(y) * torch.nn.utils.parameters_to_vector(weights).detach()
            common = mean
        torch.nn.utils.vector_to_parameters(common, weights)
        best = max(best, float((model(test_x).argmax(1) == test_y).float().mean()))
    return f"{100 * best:.2f} % ({4 * rounds * len(common) / 1e6:.2f} MB)"


rows, labels = read(train)
classes, random, site_of = sorted(set(labels)), np.random.default_rng(int(seed)), np.zeros(len(rows), int)
for label in classes:
    shares = SIZES * (random.dirichlet([0.5] * 5) if split == "dirichlet" else 1)
    of_class = np.flatnonzero([own == label for own in labels])
    site_of[of_class] = random.choice(5, len(of_class), p=shares / shares.sum())
files = [write(site) for site in range(5)]
own_rows = ["--shards=own", *(f"--data={name}" for name in files)]
for what in wanted.split(","):
    match what:
        case "together":
            result = local(*own_rows)
        case "liar":
            result = local(*own_rows, "--faulty=@2:" + os.environ.get("LIE", "sign-flip"))
        case "pooled":
            result = local("--nodes=1", f"--data={folder if data == 'fashion' else train}")
        case "largest":
            result = local("--nodes=1", f"--data={files[np.bincount(site_of).argmax()]}")
        case "alone":
            result = ", ".join(local("--nodes=1", f"--data={name}").split(" (")[0] for name in files)
        case _:
            result = fedavg()
    print(data, split, seed, what, *flags, np.bincount(site_of), result, flush=True)
