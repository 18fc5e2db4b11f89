"""Scripts with differential privacy. Their guarantee covers the updates, so little else may leave the machine."""

import functools
import secrets
import sys
from collections.abc import Callable
from typing import Any

import numpy as np
import torch

WARNING = (
    "your script has loaded Opacus. Its ε covers only its own steps, and adds up over all members with the same rows. "
    "Besides the updates, the others get its buffers, and the number and times of its steps. They get no loss, so "
    "nothing guards against divergence. Its noise is secret, unless it has a generator of its own or several ranks. "
    "The rows of its first step follow from the seed in its code"
)


def is_private() -> bool:
    return "opacus" in sys.modules


def make_noise_secret() -> None:
    """Anyone who knows the noise's seed can subtract it. Each Opacus module has its own reference to the function."""
    for name, module in list(sys.modules.items()):
        generate = vars(module).get("_generate_noise") if name.startswith("opacus.") and module else None
        if generate and not hasattr(generate, "is_secret"):
            vars(module)["_generate_noise"] = with_secret_seeds(generate)


def with_secret_seeds(generate: Callable[..., torch.Tensor]) -> Callable[..., torch.Tensor]:
    @functools.wraps(generate)
    def secret(std: float, reference: torch.Tensor, generator: Any = None, *args: Any, **keys: Any) -> torch.Tensor:
        # Ranks may depend on drawing the same noise.
        has_ranks = torch.distributed.is_available() and torch.distributed.is_initialized()
        if generator is not None or has_ranks:
            return generate(std, reference, generator, *args, **keys)
        if reference.device.type != "cpu":
            generator = torch.Generator(reference.device).manual_seed(secrets.randbits(63))
            return generate(std, reference, generator, *args, **keys)
        # PyTorch's generator for the CPU uses only 32 bits of a seed, which can be guessed.
        noise = np.random.default_rng(secrets.randbits(128)).normal(0, float(std), tuple(reference.shape))
        return torch.from_numpy(noise).to(reference.dtype)

    vars(secret)["is_secret"] = True
    return secret
