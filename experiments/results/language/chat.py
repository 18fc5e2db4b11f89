"""Writes sentences of SST-2 as conversations: python chat.py TRAIN.tsv.gz HELD_OUT.tsv.gz"""

import gzip
import json
import random
import sys


def rows(file):
    return [line.rstrip("\n").split("\t") for line in gzip.open(file, "rt")][1:]


def write(rows, file):
    with open(file, "w") as out:
        for label, text in rows:
            said = [
                ("system", "Is the sentence positive or negative?"),
                ("user", text.strip()),
                ("assistant", ["negative", "positive"][int(label)]),
            ]
            messages = [{"role": role, "content": content} for role, content in said]
            out.write(json.dumps({"messages": messages}) + "\n")


random.seed(1)
train = [row for row in rows(sys.argv[1]) if len(row[1].split()) >= 6]
write(random.sample(train, 4000), "train.jsonl")
write(random.sample(rows(sys.argv[2]), 300), "test.jsonl")
