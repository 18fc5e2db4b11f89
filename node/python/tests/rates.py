"""Claims about real processes that depend on timing or on random keys. `.ci/release rates` judges them as rates."""

import os
import sys
from pathlib import Path


def note(claim, holds):
    if path := os.environ.get("RUMORMILL_RATES"):
        with open(path, "a") as file:
            file.write(f"{'holds' if holds else 'missed'} {claim}\n")


def usually(holds):
    """Notes whether a claim has held this time. It never fails the test."""
    caller = sys._getframe(1)
    note(f"{Path(caller.f_code.co_filename).name}:{caller.f_lineno}", holds)
