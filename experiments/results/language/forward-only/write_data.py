"""Writes the rows of the benchmarks for forward passes: python write_data.py DATA_FOLDER"""

import csv
import gzip
import json
import random
import sys
from pathlib import Path

from tasks import CLASSIFIERS

Rows = list[tuple[str, str]]


def table(path: Path) -> Rows:
    with gzip.open(path, "rt") as file:
        return [(first, second) for first, second in csv.reader(file, delimiter="\t", quoting=csv.QUOTE_NONE)]


def reviews(path: Path) -> Rows:
    return [(text.strip(), label) for label, text in table(path)[1:]]


def questions(path: Path) -> Rows:
    return [(line.split(" ", 1)[1].strip(), line.split(":")[0]) for line in path.read_text("latin1").splitlines()]


def write(name: str, rows: Rows) -> None:
    with open(name, "w", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *rows])


def write_conversations(name: str, rows: Rows) -> None:
    words = CLASSIFIERS["trec"].words
    messages = [[{"role": "user", "content": text}, {"role": "assistant", "content": words[label]}] for text, label in rows]
    Path(name).write_text("".join(json.dumps({"messages": row}) + "\n" for row in messages))


data = Path(sys.argv[1])
random.seed(1)
sentences = [row for row in reviews(data / "sst2/train.tsv.gz") if 8 <= len(row[0].split()) <= 24]
write("sst2-train.csv", random.sample(sentences, 4000))
write("sst2-test.csv", reviews(data / "sst2/dev.tsv.gz"))
train, test = random.sample(questions(data / "trec/train_5500.label"), 4000), questions(data / "trec/TREC_10.label")
write("trec-train.csv", train)
write("trec-test.csv", test)
write_conversations("chat-train.jsonl", train)
write_conversations("chat-test.jsonl", test[:200])
write("agnews-train.csv", random.sample(table(data / "agnews/dev.tsv.gz"), 4000))
write("agnews-test.csv", random.sample(table(data / "agnews/test.tsv.gz"), 500))
plays = (data / "tinyshakespeare/input.txt").read_text()
Path("shakespeare-train.txt").write_text(plays[:900_000])
Path("shakespeare-test.txt").write_text(plays[900_000:916_000])
