"""Claims about real processes that depend on timing or on random keys. `.ci/release rates` judges them as rates."""

import os
import sys
from collections import Counter
from pathlib import Path

CALLS = Counter()


def note(claim, holds):
    if path := os.environ.get("RUMORMILL_RATES"):
        with open(path, "a") as file:
            file.write(f"{'holds' if holds else 'missed'} {claim}\n")


def usually(holds):
    """Notes whether a claim has held this time. It never fails the test."""
    caller = sys._getframe(1)
    claim = f"{os.environ['PYTEST_CURRENT_TEST']} at {Path(caller.f_code.co_filename).name}:{caller.f_lineno}"
    CALLS[claim] += 1
    note(f"{claim}, case {CALLS[claim]}", holds)
