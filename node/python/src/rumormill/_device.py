"""What work costs on the script's device: time and memory."""

import math
import re
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import torch

# Each kind of work is timed so often on a GPU. The first time includes loading its kernels.
TIMINGS = 2


class Stopwatch:
    """Adds up how long a device works.

    Timing a GPU means waiting for it. So each kind of work there is timed only at first, and later counts the same.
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
        count, before = self.kinds.get(kind, (0, 0.0))
        if count < TIMINGS:
            began = idle_time(device)
            yield
            least = min(idle_time(device) - began, before or math.inf)
        else:
            yield
            least = before
        self.kinds[kind] = count + 1, least
        self.seconds += (count + 1) * least - count * before


def idle_time(device: torch.device) -> float:
    """Waits until the device has done its work, and returns the time."""
    if device.type == "cuda":
        torch.cuda.synchronize(device)
    elif synchronize := getattr(getattr(torch, device.type, None), "synchronize", None):
        synchronize()
    return time.perf_counter()


def free_bytes(device: torch.device) -> float:
    """The memory that the script has not needed so far. It is infinite if the device does not say."""
    if device.type == "cuda":
        given_back = torch.cuda.max_memory_reserved(device) - torch.cuda.memory_reserved(device)
        return torch.cuda.mem_get_info(device)[0] - given_back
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
