"""Writes the rows of the benchmark for linear probing: python classify_data.py DATA_FOLDER"""

import csv
import gzip
import random
import sys
from pathlib import Path

Rows = list[tuple[str, str]]


def reviews(path: Path) -> Rows:
    with gzip.open(path, "rt") as file:
        return [(text.strip(), label) for label, text in csv.reader(file, delimiter="\t", quoting=csv.QUOTE_NONE)][1:]


def questions(path: Path) -> Rows:
    return [(line.split(" ", 1)[1].strip(), line.split(":")[0]) for line in path.read_text("latin1").splitlines()]


def write(name: str, rows: Rows) -> None:
    with open(name, "w", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *rows])


data = Path(sys.argv[1])
random.seed(1)
sentences = [row for row in reviews(data / "sst2/train.tsv.gz") if 8 <= len(row[0].split()) <= 24]
write("sst2-train.csv", random.sample(sentences, 4000))
write("sst2-test.csv", reviews(data / "sst2/dev.tsv.gz"))
write("trec-train.csv", random.sample(questions(data / "trec/train_5500.label"), 4000))
write("trec-test.csv", questions(data / "trec/TREC_10.label"))
