"""Looks for a script's mistakes."""

import random
import secrets
import sys
import zlib

import numpy as np
import torch

from ._group import Group
from ._observe import Minibatch
from ._privacy import is_private
from ._weights import Weights

# Libraries such as rich draw a few of Python's random numbers when they are imported. A split needs more.
FEW = 8
# Fixed tensors of this size are compared and written in a few milliseconds.
FEW_BYTES = 4 << 20


class Watch:
    """It looks less and less often, so it costs a long run nothing."""

    def __init__(self, weights: Weights) -> None:
        self.weights, self.minibatch, self.steps, self.has_warned = weights, Minibatch(), 0, False
        # The hash of the last minibatch that was watched. All members watch those of the same steps.
        self.hash = 0

    def count_step(self) -> None:
        self.minibatch.close()
        self.hash, self.steps = self.minibatch.hash or self.hash, self.steps + 1
        if is_watched(self.steps) and not is_private():
            self.minibatch = Minibatch([] if self.weights.is_compiled else list(self.weights.modules.values()))

    def check_unshared(self, rounds: int, is_last: bool) -> None:
        """A run can end at any time for a slow member. So few tensors that change are exported with each cut."""
        is_whole = is_last or (self.weights.fixed_bytes <= FEW_BYTES and (self.has_warned or is_watched(rounds)))
        if is_whole or (is_watched(rounds) and not self.has_warned):
            note = self.weights.unshared_change(is_whole)
            self.has_warned = self.has_warned or warn(note)


class Seeds:
    """The default generators. Members with different seeds may split their rows differently."""

    # The seed that this package has given to PyTorch, and the hash before that.
    given: int | None = None
    hash, has_told = 0, False

    @classmethod
    def take_over(cls, member: int, step: int, group: Group) -> int:
        """Gives each member other random numbers from now on. Returns a hash of the script's seeds, or zero."""
        if is_private():
            # Whoever knows the seed of the noise can subtract it. Ranks with one seed keep one.
            cls.reseed(f"{int(torch.randint(1 << 31, (), device='cpu'))} {group.share(secrets.randbits(128))}")
            return 0
        if torch.initial_seed() != cls.given:
            # A generator that the script has never used has a random seed at each member.
            python, numpy = random.getstate()[1], np.random.get_state(legacy=False)["state"]
            used = python[:4] * (FEW < python[-1] < 624), numpy["key"][:4].tolist() * (numpy["pos"] < 623)
            cls.hash = zlib.crc32(repr((torch.initial_seed(), used)).encode()) % 0xFFFF + 1
        cls.reseed(f"{int(torch.randint(1 << 31, (), device='cpu'))} {member} {step}")
        return cls.hash

    @classmethod
    def reseed(cls, seed: str) -> None:
        random.seed(seed)
        np.random.seed(random.getrandbits(32))
        cls.given = torch.manual_seed(random.getrandbits(63)).initial_seed()

    @classmethod
    def are_given(cls) -> bool:
        """Whether the script has set no seed since an earlier training."""
        return torch.initial_seed() == cls.given


def is_watched(number: int) -> bool:
    return number > 1 and number.bit_count() == 1


def warn(note: str | None) -> bool:
    if note:
        print(f"warning: {note}", file=sys.stderr)
    return bool(note)
