"""Train one model on many machines, without trusting each other's numbers.

`together` goes around a PyTorch training loop, which keeps its own optimizer and data.

`minimize` is for a function without a gradient, such as a simulator or a game.

`local`, `share`, `join` and `serve` are for audited runs on common data, and `study` tries attacks and defenses. They
take a model, its loss, and the number of rows:

* `model` is a `torch.nn.Module`, or a dict of numpy arrays. It holds the trained weights afterwards,
  except after a study.
* `loss(rows)` gets row numbers and returns their mean loss. With numpy it may return `(loss, dict of gradients)`.
* `evaluate(rows)` returns `(loss, score)` of held-out rows. Without it, `loss` judges them.
* `test_rows` is the size of a test set of your own, whose row numbers `evaluate` then gets. Without it, a fifth of
  the rows is held out, and at most 2,000.
* `labels` has the class of each row. Only `shards="dirichlet:ALPHA"` needs it.

Other keywords are flags of the commands: `local_steps=10` is `--local-steps 10`.
"""

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

from ._command import Error, run
from ._form import Form
from ._minimize import Call, Callback, Result
from ._minimize import minimize as _minimize_function
from ._model import Function
from ._server import Server
from ._study import Choice, Study
from ._study import study as _study_model

if TYPE_CHECKING:
    from ._trainings import Run

__all__ = ["Error", "Result", "Study", "join", "local", "member", "minimize", "serve", "share", "study", "together"]


def together(
    model: Any,
    optimizer: Any = None,
    *,
    ticket: str | None = None,
    on_ticket: Callable[[str], None] | None = None,
    **flags: Any,
) -> "AbstractContextManager[Run]":
    """Makes the training loop within its `with` block a member of a run. Afterwards, `model` has the agreed weights.

    With a ticket, it joins that run. Without one, it starts a run, and prints the ticket or passes it to `on_ticket`.
    In a script that the command `rumormill` has started, the command's run and flags count instead.

    Any optimizer of the model's parameters counts. Pass it, or a list, only if it has parameters outside the model.
    """
    from ._together import together

    return together(model, optimizer, ticket, on_ticket, flags)


def member() -> "Run | None":
    """The member of a script that the command `rumormill` has started, from its first step on. Otherwise None."""
    launched = sys.modules.get(f"{__name__}._launched")
    return launched.trainings.run if launched and launched.trainings else None


def minimize(
    f: Callable[..., Any],
    x0: Any,
    *,
    sigma: Any = None,
    args: Any = (),
    bounds: Any = None,
    integrality: Any = None,
    log: Any = None,
    grid: Any = None,
    choices: Mapping[str, Sequence[Any]] | None = None,
    maximize: bool = False,
    callback: Callable[..., Any] | None = None,
    share: bool = False,
    ticket: str | None = None,
    on_ticket: Callable[[str], None] | None = None,
    stay: bool = False,
    **flags: Any,
) -> Result:
    """Minimizes `f(x, *args)`, or the mean of `f(x, seed, *args)`. `f` runs in a process per core.

    `x0` is an array, a dict of arrays or numbers, or a `torch.nn.Module`. It is not changed. `sigma` is the first width
    of probes: a number, one per parameter, or a dict like `x0`. A sigma of 0 fixes a parameter. `bounds`, `integrality`
    and `callback` are as in scipy, and the first two can also be dicts. `log` marks parameters with a log scale, and
    `grid` has the distance between a parameter's values. `choices` lists what entries of a dict `x0` may be. With
    `maximize`, the highest value is wanted. The run ends after `evaluations=` calls, or after `seconds=`.

    With `share`, it prints a ticket for friends, or passes it to `on_ticket`. With `stay`, it serves late ones until it
    is interrupted. With a `ticket`, it joins that run. Otherwise it takes the keywords of `local`, such as `nodes`.
    """
    command = "join" if ticket is not None else "share" if share else "local"
    flags = {"no_stay": not stay, **flags} if command == "share" else flags
    if not callable(f):
        raise TypeError(f"f is a {type(f).__name__}; pass a function of the parameters")
    if all(given is None for given in (sigma, bounds, log, choices, ticket)):
        raise TypeError("give sigma=, a change of the parameters that makes a clear difference to f")
    flags = flags | {"maximize": maximize}
    form = Form(x0, integrality, choices if ticket is not None else choices or {})
    start, watcher = form.start(sigma, bounds, log, grid), Callback(callback, form) if callback else None
    return _minimize_function(Call(f, args), form, start, watcher, command, ticket, on_ticket, flags)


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
    return run("local", flags, Server(model, loss, rows, evaluate, test_rows, labels))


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
    return run("share", {"no_stay": not stay, **flags}, server, on_ticket)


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
    return run("join", flags, Server(model, loss, rows, evaluate, test_rows, labels), ticket=ticket)


def study(
    model: Any,
    loss: Function,
    *,
    rows: int,
    evaluate: Function | None = None,
    test_rows: int | None = None,
    labels: Any = None,
    faulty: str | tuple[int | str, Choice] | list[tuple[int | str, Choice]] | None = None,
    attacks: Choice | list[Choice] | None = None,
    rules: Choice | list[Choice] | None = None,
    **flags: Any,
) -> Study:
    """Finds out whether this model withstands faulty nodes, as `rumormill study` does. The model keeps its weights.

    `faulty` says who attacks how, as in `(2, attack)` or `[("@a", attack), (1, "alie")]`. Without it, the study tries
    each of the `attacks`. An attack is a function `attack(honest)`, and a rule is `aggregate(values)`. Both can also be
    the name of a built-in one, or a Python file. Each run has its own copy of a function, in another process.

    With a list for `topology`, `family`, `nodes` or `rates`, it compares the time and the traffic of these networks.
    """
    server = Server(model, loss, rows, evaluate, test_rows, labels, keeps_result=False)
    return _study_model(server, faulty, attacks, rules, flags)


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
