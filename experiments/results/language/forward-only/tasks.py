"""The tasks of the benchmarks for forward passes. `write_data.py` writes their rows."""

from typing import NamedTuple


class Classifier(NamedTuple):
    template: str
    words: dict[str, str]


CLASSIFIERS = {
    "sst2": Classifier("{} It was", {"0": "terrible", "1": "great"}),
    "trec": Classifier(
        "Question: {}\nIt asks for a",
        {"ABBR": "word", "DESC": "description", "ENTY": "thing", "HUM": "person", "LOC": "place", "NUM": "number"},
    ),
    "agnews": Classifier(
        "{} This news is about", {"World": "politics", "Sports": "sports", "Business": "business", "Sci/Tech": "technology"}
    ),
}

# The suffix of each task's files.
SUFFIXES = {**dict.fromkeys(CLASSIFIERS, "csv"), "shakespeare": "txt", "chat": "jsonl"}


def file(task: str, split: str) -> str:
    return f"{task}-{split}.{SUFFIXES[task]}"
