"""Scripts with differential privacy. Their guarantee covers the updates, so little else may leave the machine."""

import sys

WARNING = (
    "your script has loaded Opacus. Its ε covers only its own steps, and adds up over all members with the same rows. "
    "Besides the updates, the others get its buffers, and the number and times of its steps. They get no loss, so "
    "nothing guards against divergence. Its random numbers get a secret seed, but PyTorch's is short enough to be "
    "guessed, and the noise of its first step follows from the seed in its code; use Opacus's secure_mode=True"
)


def is_private() -> bool:
    return "opacus" in sys.modules
