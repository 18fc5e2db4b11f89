"""Keeps a copy of weights that have steps which the run lacks, so that no such step is lost.

The copy is written before such weights are replaced, when the script ends with them, and now and then while it trains
alone. It is deleted when the run has got its steps. After a restart, the node goes on from it.
"""

import json
import math
import os
import signal
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any

import torch

from ._leads import Leads
from ._tensors import download, raw, whole
from ._watch import warn
from ._weights import Weights

# Some steps are always on their way to the run. At least this number of them needs no copy.
USUAL_MIN = 8
# Copies are this number of seconds apart, or more if they would otherwise take over a fiftieth of the time.
INTERVAL_S, INTERVAL_PER_WRITE = 60, 50
# The signals with which a system or a closed terminal ends a script. Python runs no exit handlers after these.
ENDING_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]


class Backup:
    """`show_own` puts the script's own weights into its model, which may have the agreed ones for an evaluation.

    `has_others` says whether the script has loaded other weights since its last step, such as its best ones.
    """

    def __init__(
        self, weights: Weights, is_writer: bool, show_own: Callable[[], None], has_others: Callable[[], bool]
    ) -> None:
        self.weights, self.is_writer, self.show_own, self.has_others = weights, is_writer, show_own, has_others
        # The path with which the files begin. It is None if the node has no data directory.
        self.prefix: str | None = None
        # The step of the run that the weights have reached, and how many of their steps the run lacks.
        self.step, self.unsent = 0, 0
        self.usual = USUAL_MIN
        # Whether the weights continue the run. Those of a checkpoint from elsewhere do not.
        self.is_of_run = True
        # The copies of earlier starts up to this step are older than these weights.
        self.resumed_step = 0
        # The last copy of these weights. A newer one replaces it.
        self.file: str | None = None
        self.due = math.inf
        self.leads = Leads(self.write_lead)
        self.is_dropped = False
        self.process = os.getpid()

    @property
    def is_needed(self) -> bool:
        return self.prefix is not None and self.unsent > self.usual

    def note_checkpoint(self, unsent: int) -> None:
        """The script has loaded weights that are not known to continue the run, with steps that the run may lack."""
        self.unsent, self.is_of_run = unsent, False

    def note_start(self, step: int, backlog: int) -> None:
        """The script begins at this step of the run, which lacks `backlog` of its steps."""
        self.step, self.is_of_run = step, True
        self.unsent = self.leads.lead = backlog
        self.resumed_step = step if backlog > 0 else 0

    def note_order(self, order: dict[str, Any], taken: int) -> None:
        """Notes what the run lacks at an order, which has come `taken` steps after the last cut."""
        self.unsent = order.get("backlog", 0) + taken
        self.step, self.is_of_run = order["step"] + self.unsent, True
        if order["do"] == "train":
            self.usual = self.leads.planned = max(USUAL_MIN, order["steps"] + 2 * order["ahead"])
        if not self.is_needed:
            self.remove()
            self.remove_earlier()

    def note_standstill(self) -> None:
        """No step is on its way any more."""
        self.usual = USUAL_MIN

    def note_steps(self, steps: int, is_last: bool) -> None:
        """After the last step of its loop, a script may load other weights, or drop its model."""
        self.step, self.unsent = self.step + steps, self.unsent + steps
        self.leads.note_steps(steps)
        # Ranks must gather sharded weights after the same step, and their clocks differ.
        if not self.is_needed or self.weights.is_sharded:
            return
        if self.due == math.inf:
            self.due = time.monotonic() + INTERVAL_S
            self.catch_signals()
        if (began := time.monotonic()) >= self.due or is_last:
            self.write()
            self.due = time.monotonic() + max(INTERVAL_S, INTERVAL_PER_WRITE * (time.monotonic() - began))

    def before_replacing(self) -> None:
        """Other weights are about to replace these."""
        self.is_of_run, self.resumed_step = False, 0
        if self.is_needed:
            # This copy stays, so the lead needs no second one.
            self.leads.lead = 0
        if self.is_needed and (path := self.write()):
            warn(
                f"your script's weights have {self.unsent} steps that cannot reach the run, and it goes on from the "
                f"run's weights; its own are in {path}"
            )
        self.file, self.unsent, self.due = None, 0, math.inf

    def before_merging(self, order: dict[str, Any]) -> None:
        """The result of this order is about to be merged into these weights. A rollback undoes steps on purpose."""
        if self.prefix is None or order.get("reset"):
            self.leads.lead = 0
        else:
            self.leads.before_merging(self.step, order.get("evenness", 1.0))

    def before_dropping(self) -> None:
        """The script frees its model. Its steps may still reach the run, so the user is not told yet."""
        if self.is_needed and not self.weights.is_sharded and not self.has_others():
            self.write()
        self.is_dropped = True

    def at_end(self) -> None:
        """The script leaves the run. Other ranks may be gone by now."""
        if not self.is_needed or self.weights.is_sharded:
            return self.forget()
        if path := self.write(keeps_file=self.has_others):
            warn(
                f"the run lacks the last {self.unsent} steps of your script, so its weights are in {path}; "
                "if the run goes on, the same command starts from them"
            )
        self.forget()

    def forget(self) -> None:
        """The script has no use for these weights any more, or they are saved."""
        self.file, self.unsent = None, 0
        self.leads.at_end()
        self.release_signals()

    def write(self, keeps_file: Callable[[], bool] = lambda: False) -> str | None:
        """Returns the path of the newest copy. The node goes on only from files whose name begins with `step`."""
        name = f"step-{self.step}" if self.is_of_run else f"replaced-{time.time_ns() // 10**6}"
        path = self.path_of(name)
        if not self.save(path, keeps_file):
            return self.file
        if path != self.file:
            self.remove()
        self.file = path if self.is_writer else None
        return self.file

    def write_lead(self, name: str) -> str | None:
        path = self.path_of(name)
        return path if self.save(path, lambda: False) and self.is_writer else None

    def path_of(self, name: str) -> str:
        return f"{self.prefix}-{name}.safetensors"

    def save(self, path: str, is_needless: Callable[[], bool]) -> bool:
        """Returns whether it has saved the weights. A script must not fail because its copy does."""
        try:
            if self.is_dropped or is_needless():
                return False
            self.show_own()
            write_weights(self.weights, path if self.is_writer else None)
        except (OSError, RuntimeError, ValueError, KeyError) as error:
            warn(f"cannot save your script's weights to {path}: {error}")
            return False
        return True

    def remove_earlier(self) -> None:
        """The run has got the weights with which this start has begun."""
        if self.resumed_step and self.prefix and self.is_writer:
            prefix = Path(self.prefix)
            for path in prefix.parent.glob(f"{prefix.name}-step-*.safetensors"):
                with suppress(OSError, ValueError):
                    if int(path.stem.rpartition("-")[2]) <= self.resumed_step:
                        path.unlink()
        self.resumed_step = 0

    def remove(self) -> None:
        if self.file and self.is_writer:
            with suppress(OSError):
                os.remove(self.file)
        self.file, self.due = None, math.inf

    def catch_signals(self) -> None:
        """A script that has its own handler decides by itself how it ends."""
        for number in ENDING_SIGNALS:
            if threading.current_thread() is threading.main_thread() and signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, self.on_signal)

    def release_signals(self) -> None:
        for number in ENDING_SIGNALS:
            if threading.current_thread() is threading.main_thread() and signal.getsignal(number) == self.on_signal:
                signal.signal(number, signal.SIG_DFL)

    def on_signal(self, number: int, _: FrameType | None) -> None:
        """The workers of a data loader inherit this handler."""
        try:
            if os.getpid() == self.process:
                self.at_end()
        finally:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)


def write_weights(weights: Weights, path: str | None) -> None:
    """Writes the shared tensors as 32-bit floats. Ranks without a `path` only help to gather sharded ones."""
    tensors = dict(zip(weights.names, weights.shared(), strict=True))
    header, end = {}, 0
    for name, value in tensors.items():
        start, end = end, end + 4 * value.numel()
        header[name] = {"dtype": "F32", "shape": value.shape, "data_offsets": [start, end]}
    gathered = map(whole, tensors.values())
    try:
        if path is not None:
            write_file(Path(path), json.dumps(header).encode(), gathered)
    finally:
        # All ranks must gather the same tensors, whatever has become of the file.
        for _ in gathered:
            pass


def write_file(path: Path, header: bytes, tensors: Iterator[torch.Tensor]) -> None:
    part = path.with_suffix(".part")
    path.parent.mkdir(exist_ok=True)
    try:
        with part.open("wb") as file:
            file.write(struct.pack("<Q", len(header)) + header)
            for value in tensors:
                numbers = download(torch.empty(value.shape, dtype=torch.float32, device="cpu"), value)
                if not numbers.isfinite().all():
                    raise ValueError("not all of them are finite")
                file.write(raw(numbers))
            file.flush()
            os.fsync(file.fileno())
        part.replace(path)
    finally:
        part.unlink(missing_ok=True)
