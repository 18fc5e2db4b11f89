"""A script that works in a mirror of the working directory writes nowhere else.

A mirror links to large folders, and to those beside the project. Such a link becomes a copy just before the script
first writes through it. The command gives this file to Python as a module of its own, so it imports no other one.
"""

from __future__ import annotations

import functools
import os
import shutil
import sys
import threading
from contextlib import suppress
from typing import Any

# As in `mirror.rs`: the files of a folder are copied up to these sizes, so that libraries in C may overwrite them.
FILE_BYTES_MAX, CHECKPOINT_BYTES_MAX, ENTRIES_MAX = 16 << 20, 2 << 30, 500
CHECKPOINTS = (".pt", ".safetensors", "ckpt", "checkpoint", "model")
# The events that change paths, and how many of their first arguments these are.
EVENTS = {"open": 1, "os.mkdir": 1, "os.remove": 1, "os.rmdir": 1, "os.rename": 2, "shutil.rmtree": 1}
# All members use the same environment and downloads.
SHARED = {".venv", "venv", ".git", ".cache", "__pycache__"}

busy, realpath = threading.local(), os.path.realpath


def install() -> None:
    """A path that the script resolves must stay in the mirror, too."""

    def resolve(path: Any, **keys: Any) -> Any:
        resolved = realpath(path, **keys)
        return os.path.abspath(path) if names_within(path) else resolved

    os.path.realpath = resolve  # type: ignore[assignment]
    sys.addaudithook(audit)


def audit(event: str, args: tuple[Any, ...]) -> None:
    if event in EVENTS and (event != "open" or args[2] & (os.O_WRONLY | os.O_RDWR)):
        for path in args[: EVENTS[event]]:
            make_own(path, may_be_folder=event in ("os.rename", "shutil.rmtree"))


@functools.lru_cache(1)
def root() -> str:
    return realpath(os.environ["RUMORMILL_MIRROR"])


def names_within(path: object) -> list[str]:
    """The names that lead from the mirror's root to a path. There are none if it is not the member's own."""
    with suppress(TypeError, ValueError):
        names = os.path.relpath(os.path.abspath(path), root()).split(os.sep)  # type: ignore[call-overload]
        return [] if names[0] == os.pardir or not SHARED.isdisjoint(names) else names
    return []


def protect(path: object, may_be_folder: bool) -> None:
    """`doctor --compare` runs whole trainings, so it changes nothing outside the mirror that it has found there."""
    began = float(os.environ.get("RUMORMILL_COMPARISON", 0))
    if not began or not isinstance(path, (str, os.PathLike)):  # noqa: UP038
        return
    names = os.path.abspath(path).split(os.sep)
    is_cache = any(name in SHARED or name.startswith(".") for name in names) or names[-1].endswith(".lock")
    exists = os.path.isfile(path) or (may_be_folder and os.path.isdir(path))
    if exists and not is_cache and names[1] not in ("dev", "proc", "sys") and os.path.getmtime(path) < began:
        raise RuntimeError(
            f"your script would change {path}, which is outside the copy of its folder; for `doctor --compare`, let "
            "it write to a relative path"
        )


def make_own(path: object, may_be_folder: bool = False) -> None:
    """Replaces the links that lead to this path."""
    if getattr(busy, "copies", False):
        return
    if not names_within(path):
        return protect(path, may_be_folder)
    busy.copies, place = True, root()
    try:
        for name in names_within(path):
            place = os.path.join(place, name)
            if (target := realpath(place)) != place and os.path.exists(target):
                try:
                    replace(place, target)
                except OSError:
                    # Another rank may have been faster. Without its developer mode, Windows makes no links.
                    if realpath(place) != place and sys.platform != "win32":
                        raise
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
