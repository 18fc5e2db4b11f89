"""A script that works in a mirror of the working directory writes nowhere else.

A mirror links to large folders, and to those beside the project. Such a link becomes a copy just before the script
first writes through it. The command gives this file to Python as a module of its own, so it imports no other one.
"""

from __future__ import annotations

import os
import shutil
import threading
from contextlib import suppress
from typing import Any

# As in `mirror.rs`: the files of a folder are copied up to these sizes, so that libraries in C may overwrite them.
FILE_BYTES_MAX, CHECKPOINT_BYTES_MAX, ENTRIES_MAX = 16 << 20, 2 << 30, 500
CHECKPOINTS = (".pt", ".safetensors", "ckpt", "checkpoint", "model")
# The events that change a path, and which of their arguments that is.
EVENTS = {"open": 0, "os.mkdir": 0, "os.remove": 0, "os.rmdir": 0, "os.rename": 1, "shutil.rmtree": 0}

busy = threading.local()


def audit(event: str, args: tuple[Any, ...]) -> None:
    if event in EVENTS and (event != "open" or args[2] & (os.O_WRONLY | os.O_RDWR)):
        make_own(args[EVENTS[event]])


def make_own(path: object) -> None:
    """Replaces the links that lead to this path, if it lies in the mirror."""
    root = os.environ.get("RUMORMILL_MIRROR")
    if not root or not isinstance(path, (str, os.PathLike)) or getattr(busy, "copies", False):  # noqa: UP038
        return
    busy.copies = True
    try:
        # Without the right to make links, the folder stays shared.
        with suppress(OSError, ValueError):
            place = os.path.realpath(root)
            names = os.path.relpath(os.path.abspath(path), place).split(os.sep)
            for name in [] if names[0] == os.pardir or any(own.startswith(".") for own in names[:-1]) else names:
                place = os.path.join(place, name)
                if (target := os.path.realpath(place)) != place and os.path.exists(target):
                    replace(place, target)
    finally:
        busy.copies = False


def replace(link: str, target: str) -> None:
    copy = f"{link}.{os.getpid()}"
    if os.path.isdir(target):
        os.mkdir(copy)
        entries = list(os.scandir(target))
        for entry in entries:
            limit = CHECKPOINT_BYTES_MAX if any(part in entry.name for part in CHECKPOINTS) else FILE_BYTES_MAX
            if len(entries) <= ENTRIES_MAX and entry.is_file() and entry.stat().st_size <= limit:
                shutil.copy2(entry, copy)
            else:
                os.symlink(entry.path, os.path.join(copy, entry.name), entry.is_dir())
    elif os.path.isfile(target):
        shutil.copy2(target, copy)
    else:
        return
    os.unlink(link)
    os.rename(copy, link)
