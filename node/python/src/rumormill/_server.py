"""Answers the questions of a node about a model, by protocol 1."""

import functools
import json
import math
import random
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Any

import numpy as np

from ._model import Function, Model, bare
from ._numpy import NumpyModel

# Without a test set, a fifth of the rows is held out, up to this number.
HELD_OUT_MAX = 2000
# Minibatches from which layers such as BatchNorm get their final statistics.
STATISTICS_BATCHES = 32


class Server:
    """A model with its rows. The node numbers the training rows first, and then the held-out ones."""

    def __init__(
        self,
        model: Any,
        loss: Function,
        rows: int,
        evaluate: Function | None,
        test_rows: int | None,
        labels: Any,
        keeps_result: bool = True,
    ) -> None:
        if not isinstance(rows, int | np.integer) or rows < 2:
            raise ValueError("rows must be the number of rows, at least 2, such as rows=len(x)")
        if test_rows is not None and evaluate is None:
            raise ValueError("test_rows needs evaluate=, a function of the test set's row numbers")
        if labels is not None and len(labels) != rows:
            raise ValueError(f"there are {len(labels)} labels for {rows} rows; give one for each")
        self.model, self.loss, self.evaluate, self.labels = wrap(model), explained(loss), evaluate, labels
        self.keeps_result = keeps_result
        # All members need the same order. Only this generator is the same in every version of numpy.
        self.order = np.concatenate([np.random.RandomState(0).permutation(count) for count in (rows, test_rows or 0)])
        self.training_rows = int(rows if test_rows else rows - min(math.ceil(rows / 5), HELD_OUT_MAX))

    def serve(self, questions: Iterable[bytes], answers: Any) -> None:
        """Answers until the node ends. Then the model has its final weights, or its first ones after a failure."""
        with ExitStack() as stack:
            # Questions overwrite the weights. Those that count wait on disk, because memory may be short.
            kept = stack.enter_context(tempfile.TemporaryFile())
            self.model.write_parameters(kept)
            stack.callback(self.model.read_parameters, kept)
            stack.enter_context(self.model.borrowed())
            stack.enter_context(borrowed_generators())
            is_finished, batch = False, 2
            for line in until_reset(questions):
                question = json.loads(line)
                if question["ask"] == "describe":
                    file = stack.enter_context(open(question["file"], "r+b", buffering=0))
                    self.model.write_parameters(file)
                    answer = self.describe()
                elif question["ask"] == "finish" and not self.keeps_result:
                    answer = {}
                elif question["ask"] == "finish":
                    file.seek(0)
                    kept.seek(0)
                    shutil.copyfileobj(file, kept)
                    answer, is_finished = {}, True
                else:
                    batch = max(batch, len(question["rows"]))
                    numbers = self.compute(question, file)
                    answer = {key: value if math.isfinite(value) else None for key, value in numbers.items()}
                    if answer["loss"] is None:
                        answer["row"] = int(self.order[question["rows"][0]])
                # If the node has ended, it has said why.
                with suppress(ConnectionError):
                    answers.write(json.dumps(answer).encode() + b"\n")
                    answers.flush()
            if is_finished:
                self.model.read_parameters(kept)
                rows = self.order[: min(self.training_rows, STATISTICS_BATCHES * batch)]
                self.model.finish(self.loss, np.array_split(rows, math.ceil(len(rows) / batch)))

    def describe(self) -> dict[str, Any]:
        training = self.order[: self.training_rows]
        description = self.model.describe(self.loss, training[:2])
        if self.labels is not None:
            description["labels"] = np.unique(np.asarray(self.labels), return_inverse=True)[1][training].tolist()
        return description | {"rows": len(training), "held_out": len(self.order) - len(training)}

    def compute(self, question: dict[str, Any], file: IO[bytes]) -> dict[str, float]:
        rows, seed = self.order[question["rows"]], question.get("seed", 0)
        self.model.read_parameters(file)
        random.seed(seed)
        np.random.seed(seed)
        if question["ask"] == "gradient":
            return {"loss": self.model.write_gradient(self.loss, rows, seed, file)}
        if question["ask"] == "loss":
            return {"loss": number(self.model.call(self.loss, rows, seed, "train"))}
        if question["rows"][0] < self.training_rows:
            return {"loss": number(self.model.call(self.loss, rows, seed, "validate"))}
        value = self.model.call(self.evaluate or self.loss, rows, seed, "test")
        if self.evaluate and isinstance(value, tuple | list):
            return {"loss": number(value[0]), "score": number(value[1])}
        return {"loss": number(value)}


def wrap(model: Any) -> Model:
    # A module can only exist if the user has imported PyTorch.
    if "torch" in sys.modules and isinstance(model, sys.modules["torch"].nn.Module):
        from ._torch import TorchModel

        return TorchModel(model)
    if isinstance(model, Mapping):
        return NumpyModel(model)
    raise TypeError(f"the model is a {type(model).__name__}; pass a torch.nn.Module, or a dict of numpy arrays")


def explained(loss: Function) -> Function:
    """The loss, with a hint for those who take its argument for a minibatch."""

    @functools.wraps(loss, updated=())
    def call(rows: Any) -> Any:
        try:
            return loss(rows)
        except ValueError as error:
            if "values to unpack" not in str(error):
                raise
            hint = "loss gets row numbers, not a minibatch; use `x, y = default_collate([data[row] for row in rows])`"
            raise ValueError(f"{error}: {hint}") from error

    return call


def number(value: Any) -> float:
    """The loss in what a function of the user returns."""
    value = bare(value)
    shape = tuple(getattr(value, "shape", ()))
    if math.prod(shape) != 1 or not hasattr(value, "__float__"):
        found = f"numbers of shape {shape}" if shape else f"a {type(value).__name__}"
        raise TypeError(f"loss or evaluate returns {found}; return one number, the mean over the rows")
    return float(value.item() if hasattr(value, "item") else value)


def until_reset(lines: Iterable[bytes]) -> Iterator[bytes]:
    """A node that ends with an unread answer resets its socket."""
    with suppress(ConnectionError):
        yield from lines


@contextmanager
def borrowed_generators() -> Iterator[None]:
    """Gives the user's random numbers back as they were."""
    of_python, of_numpy = random.getstate(), np.random.get_state()
    try:
        yield
    finally:
        random.setstate(of_python)
        np.random.set_state(of_numpy)
