"""A script that the command `rumormill` has started. It becomes a member at its first step."""

import atexit
import functools
import os
import sys
from contextlib import suppress
from typing import Any

import torch

from . import _system
from ._command import Error
from ._discover import discover
from ._group import is_first_rank
from ._link import Link
from ._trainings import Trainings
from ._trial import Trial
from ._watch import warn

trainings: Trainings | None = None
# Whether the script names its models with `together`. Steps outside these blocks are its own.
is_explicit = False
trial = Trial(os.environ["RUMORMILL_TRIAL"]) if "RUMORMILL_TRIAL" in os.environ else None


def is_launched() -> bool:
    return "RUMORMILL_SOCKET" in os.environ


@functools.cache
def connect() -> Trainings | None:
    """None if another process has the node. In a `torchrun` group, only the first rank talks to it."""
    global trainings
    try:
        link = Link(_system.connect(os.environ["RUMORMILL_SOCKET"])) if is_first_rank() else None
    except (FileNotFoundError, ConnectionRefusedError):
        warn("only the first process of your command that takes a step is a member, and this one trains alone")
        return None
    trainings = Trainings(link, discover)
    atexit.register(leave, trainings, os.getpid())
    return trainings


def before_step(optimizer: torch.optim.Optimizer) -> None:
    if not is_explicit and (own := connect()):
        begin_step(own, optimizer)


def after_step(optimizer: torch.optim.Optimizer, loss: Any) -> None:
    if not is_explicit and trainings:
        end_step(trainings, optimizer, loss)


# A trial of `rumormill doctor` measures both.
begin_step = trial.before_step if trial else Trainings.before_step
end_step = trial.after_step if trial else Trainings.after_step


def leave(trainings: Trainings, process: int) -> None:
    """Sends the last steps, unless the script has failed. The other ranks of a group may be gone by now."""
    if os.getpid() != process:
        return
    if hasattr(sys, "last_value"):
        return trainings.abandon()
    if trial:
        trial.report(trainings)
    try:
        if (training := trainings.present) and training.member:
            with training.lock:
                training.member.note_end()
                if training.group.ranks is None and not training.member.is_finished:
                    with suppress(Error, KeyboardInterrupt):
                        training.member.leave()
    finally:
        trainings.end()
        if trainings.link:
            trainings.link.close()
