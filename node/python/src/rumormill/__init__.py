"""Train any PyTorch or numpy model on many machines that do not trust each other.

All functions take a model, its loss, and the number of rows:

* `model` is a `torch.nn.Module`, or a dict of numpy arrays. It holds the trained weights afterwards.
* `loss(rows)` gets row numbers and returns their mean loss. With numpy it may return `(loss, dict of gradients)`.
* `evaluate(rows)` returns `(loss, score)` of held-out rows. Without it, `loss` judges them.
* `test_rows` is the size of a test set of your own, whose row numbers `evaluate` then gets. Without it, a fifth of
  the rows is held out, and at most 2,000.
* `labels` has the class of each row. Only `shards="dirichlet:ALPHA"` needs it.

Other keywords are flags of the commands: `local_steps=10` is `--local-steps 10`. The node takes the optimizer steps,
so there is no optimizer to pass.
"""

import os
import sys
from collections.abc import Callable
from typing import Any

from ._command import Error, run
from ._model import Function
from ._server import Server

__all__ = ["Error", "join", "local", "serve", "share"]


def local(
    model: Any,
    loss: Function,
    *,
    rows: int,
    evaluate: Function | None = None,
    test_rows: int | None = None,
    labels: Any = None,
    **flags: Any,
) -> dict[str, Any]:
    """Trains with several nodes on this machine. Returns what `rumormill local --json` prints."""
    return run(["local"], flags, Server(model, loss, rows, evaluate, test_rows, labels))


def share(
    model: Any,
    loss: Function,
    *,
    rows: int,
    evaluate: Function | None = None,
    test_rows: int | None = None,
    labels: Any = None,
    on_ticket: Callable[[str], None] | None = None,
    stay: bool = False,
    **flags: Any,
) -> dict[str, Any]:
    """Starts a run for friends, or goes on with that of `run.toml`. Returns what `rumormill share --json` prints.

    It prints the friends' ticket, or passes it to `on_ticket` in another thread. With `stay`, it serves late friends
    after the run until it is interrupted.
    """
    server = Server(model, loss, rows, evaluate, test_rows, labels)
    return run(["share"], {"no_stay": not stay, **flags}, server, on_ticket)


def join(
    ticket: str,
    model: Any,
    loss: Function,
    *,
    rows: int,
    evaluate: Function | None = None,
    test_rows: int | None = None,
    labels: Any = None,
    **flags: Any,
) -> dict[str, Any]:
    """Takes part in a friend's run, from the friend's first weights on. Returns what `rumormill join --json` prints."""
    if not ticket.strip():
        raise ValueError("the ticket is empty; rumormill.share prints one")
    return run(["join"], flags, Server(model, loss, rows, evaluate, test_rows, labels), ticket=ticket)


def serve(
    model: Any,
    loss: Function,
    *,
    rows: int,
    evaluate: Function | None = None,
    test_rows: int | None = None,
    labels: Any = None,
) -> None:
    """Answers the node that has started this script with `--program`. From now on, `print` writes to stderr."""
    server = Server(model, loss, rows, evaluate, test_rows, labels)
    with os.fdopen(os.dup(1), "wb") as answers:
        os.dup2(2, 1)
        server.serve(sys.stdin.buffer, answers)
