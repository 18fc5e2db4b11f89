"""`with together(model):` makes the training loop within it a member of a run."""

import os
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

import torch

from . import _launched
from ._command import Error, Node
from ._group import is_first_rank, is_grouped
from ._hook_optimizers import StepHooks, hook_samplers
from ._link import Link
from ._privacy import make_noise_secret
from ._trainings import Run, Trainings
from ._weights import Weights, optimized

# The blocks that are open, in any thread.
blocks: list[Trainings] = []


def before_step(optimizer: torch.optim.Optimizer) -> None:
    for block in tuple(blocks):
        _launched.begin_step(block, optimizer)


def after_step(optimizer: torch.optim.Optimizer, loss: Any) -> None:
    for block in tuple(blocks):
        _launched.end_step(block, optimizer, loss)


def salt() -> int:
    return member.number if blocks and (member := blocks[-1].member) else 0


hooks = StepHooks(before_step, after_step)
hooks.hook_optimizers(sys.modules["torch.optim.optimizer"])
for scalers in filter(None, map(sys.modules.get, ["torch.amp.grad_scaler", "torch.cuda.amp.grad_scaler"])):
    hooks.hook_scaler(scalers)
if not _launched.is_launched():
    for samplers in "torch.utils.data.sampler", "torch.utils.data.distributed":
        hook_samplers(sys.modules[samplers], salt)


@contextmanager
def together(
    model: torch.nn.Module,
    optimizer: torch.optim.Optimizer | Sequence[torch.optim.Optimizer] | None,
    ticket: str | None,
    on_ticket: Callable[[str], None] | None,
    flags: dict[str, Any],
) -> Iterator[Run]:
    if not isinstance(model, torch.nn.Module):
        raise TypeError(f"the model is a {type(model).__name__}; pass a torch.nn.Module, or a ModuleDict of several")
    if int(os.environ.get("WORLD_SIZE", 1)) > 1 and not is_grouped():
        raise Error("this is one of several ranks; call `torch.distributed.init_process_group` before `together`")
    make_noise_secret()
    optimizers = optimizer if isinstance(optimizer, Sequence) else [optimizer] if optimizer else []
    weights = Weights({"": model}, optimizers)

    def find(stepping: torch.optim.Optimizer, retired: Collection[object]) -> Weights | None:
        is_own = not {id(value) for value in model.parameters()}.isdisjoint(map(id, optimized(stepping)))
        return Weights({"": model}, [stepping] * bool(optimizers)) if is_own or stepping in optimizers else None

    with ExitStack() as stack:
        if _launched.is_launched():
            if not (trainings := _launched.connect()):
                raise Error("another process of your command has trained with its node; only one can")
            _launched.is_explicit, trainings.find = True, find
        else:
            link = None
            if is_first_rank():
                ticket = os.environ.get("RUMORMILL_TICKET") if ticket is None else ticket
                command = "share" if ticket is None else "join"
                node = stack.enter_context(Node(command, flags, ["--", "-"], ticket, on_ticket or print_ticket))
                link = Link(node.connection, node.failure)
                stack.callback(link.close)
            trainings = Trainings(link, find)
            stack.callback(trainings.abandon)
        trainings.begin(weights, is_within_loop=False)
        blocks.append(trainings)
        stack.callback(blocks.remove, trainings)
        yield trainings.run
        if member := trainings.member:
            member.leave()
        trainings.end()


def print_ticket(ticket: str) -> None:
    print(f'with rumormill.together(model, optimizer, ticket="{ticket}"):', flush=True)
