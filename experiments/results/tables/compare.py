"""Compares `rumormill local` with scikit-learn, both with their defaults. Prints a line of CSV per run."""

import argparse
import csv
import gzip
import json
import os
import subprocess
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
from sklearn import datasets
from sklearn.ensemble import RandomForestClassifier, RandomForestRegressor
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.model_selection import train_test_split
from sklearn.neural_network import MLPClassifier, MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

Rows = tuple[Any, Any]
REGRESSIONS = ("diabetes", "friedman1")
TEXTS = ("agnews", "sst2")


def images(folder: Path) -> Rows:
    pixels = gzip.decompress((folder / "train-images-idx3-ubyte.gz").read_bytes())
    labels = gzip.decompress((folder / "train-labels-idx1-ubyte.gz").read_bytes())
    return np.frombuffer(pixels[16:], np.uint8).reshape(-1, 784), np.frombuffer(labels[8:], np.uint8)


def sparse(path: Path) -> Rows:
    features, labels = datasets.load_svmlight_file(str(path))
    return features.toarray().astype(int), labels.astype(int)


def texts(path: Path, text_column: int, header_lines: int) -> Rows:
    lines = gzip.decompress(path.read_bytes()).decode().splitlines()[header_lines:]
    rows = [line.split("\t") for line in lines]
    return [row[text_column] for row in rows], [row[1 - text_column] for row in rows]


LOADERS: dict[str, Callable[[Path], Rows]] = {
    "wine": lambda _: datasets.load_wine(return_X_y=True),
    "cancer": lambda _: datasets.load_breast_cancer(return_X_y=True),
    "diabetes": lambda _: datasets.load_diabetes(return_X_y=True),
    "digits": lambda _: datasets.load_digits(return_X_y=True),
    "moons": lambda _: datasets.make_moons(600, noise=0.2, random_state=0),
    "friedman1": lambda _: datasets.make_friedman1(20_000, noise=1, random_state=0),
    "a9a": lambda data: sparse(data / "libsvm/a9a.gz"),
    "fashion": lambda data: images(data / "fashion-mnist"),
    "agnews": lambda data: texts(data / "agnews/dev.tsv.gz", 0, 0),
    "sst2": lambda data: texts(data / "sst2/train.tsv.gz", 1, 1),
}


def splits(name: str, data: Path) -> Iterator[tuple[Rows, Rows]]:
    """Three quarters of the rows to train on, and the rest."""
    features, labels = LOADERS[name](data)
    for seed in range(5 if len(labels) < 2000 else 1):
        groups = None if name in REGRESSIONS else labels
        parts = train_test_split(features, labels, test_size=0.25, random_state=seed, stratify=groups)
        # The training rows of SST-2 are overlapping phrases. So other sentences judge.
        test = texts(data / "sst2/test.tsv.gz", 1, 1) if name == "sst2" else (parts[1], parts[3])
        yield (parts[0], parts[2]), test


def write(name: str, train: Rows, test: Rows, folder: Path) -> list[str]:
    """Writes the files of a split. Returns the flags that name them."""
    if name == "fashion":
        for part, (pixels, labels) in ("train", train), ("t10k", test):
            header = np.array([0x803, len(labels), 28, 28], ">u4").tobytes()
            (folder / f"{part}-images-idx3-ubyte").write_bytes(header + pixels.tobytes())
            header = np.array([0x801, len(labels)], ">u4").tobytes()
            (folder / f"{part}-labels-idx1-ubyte").write_bytes(header + labels.tobytes())
        return ["--data", str(folder)]
    for part, (features, labels) in ("train", train), ("test", test):
        with (folder / f"{part}.csv").open("w", newline="") as file:
            lines = csv.writer(file)
            if name in TEXTS:
                lines.writerows([("text", "label"), *zip(features, labels, strict=True)])
            else:
                lines.writerow([*(f"f{column}" for column in range(features.shape[1])), "y"])
                lines.writerows([*row, label] for row, label in zip(features, labels, strict=True))
    return ["--data", str(folder / "train.csv"), "--test", str(folder / "test.csv")]


def rumormill(name: str, train: Rows, test: Rows, args: argparse.Namespace) -> Iterator[tuple[str, float, float]]:
    """The score and the seconds of a local run."""
    with tempfile.TemporaryDirectory() as folder:
        command = [args.program, "local", "--json", "--no-page", *write(name, train, test, Path(folder))]
        command += ["--task", "regression"] if name in REGRESSIONS else []
        command += ["--weights", args.weights] if name in TEXTS else []
        command += ["--method", "spsa", "--nodes", "7"] if args.spsa else []
        started = time.monotonic()
        ended = subprocess.run(command, env={**os.environ, "XDG_DATA_HOME": folder}, capture_output=True, check=True)
        yield "rumormill", json.loads(ended.stdout)["accuracy"]["mean"], time.monotonic() - started


def scikit_learn(name: str, train: Rows, test: Rows) -> Iterator[tuple[str, float, float]]:
    """The score and the seconds of each usual model."""
    if name in TEXTS:
        models = [LogisticRegression()]
    elif name in REGRESSIONS:
        models = [Ridge(), MLPRegressor(random_state=0), RandomForestRegressor(random_state=0)]
    else:
        models = [LogisticRegression(), MLPClassifier(random_state=0), RandomForestClassifier(random_state=0)]
    for method, model in zip(("linear", "mlp", "forest"), models, strict=False):
        started = time.monotonic()
        fitted = make_pipeline(TfidfVectorizer() if name in TEXTS else StandardScaler(), model).fit(*train)
        yield method, fitted.score(*test), time.monotonic() - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="+", choices=LOADERS)
    parser.add_argument("--program", help="the program rumormill (default: scikit-learn trains)")
    parser.add_argument("--spsa", action="store_true", help="seven nodes train by SPSA, instead of the default method")
    parser.add_argument("--data", type=Path, default=Path("data"), help="folder of the larger data sets")
    parser.add_argument("--weights", default="MiniLM", help="folder of all-MiniLM-L6-v2")
    args = parser.parse_args()
    warnings.filterwarnings("ignore")
    for name in args.names:
        for split, (train, test) in enumerate(splits(name, args.data)):
            runs = rumormill(name, train, test, args) if args.program else scikit_learn(name, train, test)
            for method, score, seconds in runs:
                print(f"{name},{split},{method},{score:.4f},{seconds:.1f}", flush=True)


if __name__ == "__main__":
    main()
