"""`with together(model):` makes the training loop within it a member of a run."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import torch

from . import _launched
from ._command import Error, Node
from ._group import is_first_rank, is_grouped
from ._hook_optimizers import StepHooks, hook_samplers
from ._member import Member
from ._weights import Weights

# The members whose blocks are open, in any thread.
members: list[Member] = []


def before_step(optimizer: torch.optim.Optimizer) -> None:
    for member in tuple(members):
        member.before_step(optimizer)


def after_step(optimizer: torch.optim.Optimizer) -> None:
    for member in tuple(members):
        member.after_step(optimizer)


hooks = StepHooks(before_step, after_step)
hooks.hook_optimizers(sys.modules["torch.optim.optimizer"])
for scalers in filter(None, map(sys.modules.get, ["torch.amp.grad_scaler", "torch.cuda.amp.grad_scaler"])):
    hooks.hook_scaler(scalers)
if not _launched.is_launched():
    for samplers in "torch.utils.data.sampler", "torch.utils.data.distributed":
        hook_samplers(sys.modules[samplers], lambda: members[-1].number if members else 0)


@contextmanager
def together(
    model: torch.nn.Module,
    optimizer: torch.optim.Optimizer | Sequence[torch.optim.Optimizer] | None,
    ticket: str | None,
    on_ticket: Callable[[str], None] | None,
    flags: dict[str, Any],
) -> Iterator[Member]:
    if not isinstance(model, torch.nn.Module):
        raise TypeError(f"the model is a {type(model).__name__}; pass a torch.nn.Module, or a ModuleDict of several")
    if int(os.environ.get("WORLD_SIZE", 1)) > 1 and not is_grouped():
        raise Error("this is one of several ranks; call `torch.distributed.init_process_group` before `together`")
    optimizers = optimizer if isinstance(optimizer, Sequence) else [optimizer] if optimizer else []
    weights = Weights({"": model}, optimizers)
    with ExitStack() as stack:
        if _launched.is_launched():
            if _launched.is_spent:
                raise Error("this script has trained with its node before; only one loop can, from its first step on")
            member = Member(weights, _launched.connect())
        elif is_first_rank():
            ticket = os.environ.get("RUMORMILL_TICKET") if ticket is None else ticket
            command = "share" if ticket is None else "join"
            node = stack.enter_context(Node(command, flags, ["--", "-"], ticket, on_ticket or print_ticket))
            member = Member(weights, node.connection, node.failure)
        else:
            member = Member(weights, None)
        stack.callback(member.close)
        members.append(member)
        stack.callback(members.remove, member)
        yield member
        member.leave()
        if _launched.is_launched():
            member.close(member.holds())


def print_ticket(ticket: str) -> None:
    print(f'with rumormill.together(model, optimizer, ticket="{ticket}"):', flush=True)
