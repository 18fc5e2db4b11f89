"""What work costs on the script's device: time and memory."""

import math
import re
import time
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import torch

# On a GPU, each kind of work is timed so often, after its first time. That one loads its kernels, and says nothing.
TIMINGS = 2


class Stopwatch:
    """Adds up how long a device works.

    Timing a GPU means waiting for it. So each kind of work there is timed only at first, and later counts the same.
    It counts for nothing until then, so that one slow timing cannot use up the time for the next one.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        # How often each kind was done, and its least time.
        self.kinds: dict[Hashable, tuple[int, float]] = {}

    @contextmanager
    def running(self, device: torch.device, kind: Hashable) -> Iterator[None]:
        if device.type == "cpu":
            # The time in which other processes have the core does not count.
            began = time.thread_time()
            yield
            self.seconds += time.thread_time() - began
            return
        count, least = self.kinds.get(kind, (0, math.inf))
        if 1 <= count <= TIMINGS:
            began = idle_time(device)
            yield
            least = min(idle_time(device) - began, least)
        else:
            yield
        self.kinds[kind] = count + 1, least
        if count >= TIMINGS:
            self.seconds += least * (count + 1 if count == TIMINGS else 1)


def idle_time(device: torch.device) -> float:
    """Waits until the device has done its work, and returns the time."""
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    elif synchronize := getattr(getattr(torch, device.type, None), "synchronize", None):
        synchronize()
    return time.perf_counter()


class Memory:
    """The memory that a script leaves free in its usual steps. Its first ones may take far more, to tune kernels."""

    def __init__(self) -> None:
        # The bytes that PyTorch had given back to each GPU when the usual steps began.
        self.freed: dict[torch.device, int] = {}

    def note_steady(self, values: Iterable[torch.Tensor]) -> None:
        self.freed = {device: freed_bytes(device) for device in {value.device for value in values}}

    def free(self, device: torch.device) -> float:
        """It is infinite if the device does not say."""
        if device.type != "cuda":
            return free_bytes(device)
        # A script that empties the cache in each step needs that memory again.
        below_peak = torch.cuda.max_memory_reserved(device) - torch.cuda.memory_reserved(device)
        return torch.cuda.mem_get_info(device)[0] - min(below_peak, freed_bytes(device) - self.freed.get(device, 0))


def freed_bytes(device: torch.device) -> int:
    return int(torch.cuda.memory_stats(device).get("reserved_bytes.all.freed", 0)) if device.type == "cuda" else 0


def free_bytes(device: torch.device) -> float:
    if device.type == "mps" and hasattr(torch.mps, "recommended_max_memory"):
        return torch.mps.recommended_max_memory() - torch.mps.driver_allocated_memory()
    with suppress(OSError):
        if device.type == "cpu" and (line := re.search(r"MemAvailable: +(\d+) kB", Path("/proc/meminfo").read_text())):
            return 1024 * int(line[1])
    return math.inf


def fast_type(value: torch.Tensor) -> torch.dtype:
    """The type in which its device multiplies matrices fastest."""
    has_bfloat16 = value.device.type == "cuda" and torch.cuda.get_device_capability(value.device) >= (8, 0)
    return torch.bfloat16 if has_bfloat16 else torch.float32
