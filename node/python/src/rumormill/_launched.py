"""A script that the command `rumormill` has started. It becomes a member at its first step."""

import atexit
import os
import socket
import sys
from contextlib import suppress

import torch

from . import _system
from ._command import Error
from ._discover import discover
from ._group import is_first_rank, is_grouped
from ._member import Member

# How long a script that has ended waits until its last steps count.
LAST_ROUND_WAIT_S = 60

member: Member | None = None
# Whether this process has used its node, or has found that it has none.
is_spent = False
has_warned = False


def is_launched() -> bool:
    return "RUMORMILL_SOCKET" in os.environ


def connect() -> socket.socket | None:
    """The connection to the node. In a `torchrun` group, only the first rank has one."""
    global is_spent
    is_spent = True
    return _system.connect(os.environ["RUMORMILL_SOCKET"]) if is_first_rank() else None


def before_step(optimizer: torch.optim.Optimizer) -> None:
    global member
    if not is_spent:
        try:
            connection = connect()
        except (FileNotFoundError, ConnectionRefusedError):
            return warn_alone()
        member = Member(discover(optimizer), connection, is_within_loop=True)
        atexit.register(leave, member, os.getpid(), is_grouped())
    if member is not None and not member.before_step(optimizer):
        warn_alone()


def after_step(optimizer: torch.optim.Optimizer) -> None:
    if member is not None:
        member.after_step(optimizer)


def leave(member: Member, process: int, has_ranks: bool) -> None:
    """Sends the last steps, unless the script has failed. The other ranks of a group may be gone by now."""
    if os.getpid() != process or hasattr(sys, "last_value"):
        return
    holds = member.holds()
    if not has_ranks and not member.is_finished:
        with suppress(Error, TimeoutError):
            member.leave(LAST_ROUND_WAIT_S)
    member.close(holds)


def warn_alone() -> None:
    global has_warned
    if not has_warned:
        has_warned = True
        print(
            "warning: only the first model that a script trains is shared, and this one trains alone; "
            "`with rumormill.together(model):` chooses another",
            file=sys.stderr,
        )
