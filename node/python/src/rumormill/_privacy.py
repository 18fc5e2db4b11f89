"""Scripts with differential privacy. Their guarantee covers the updates, so little else may leave the machine."""

import sys

WARNING = (
    "your script has loaded Opacus. Its ε covers only its own steps, and adds up over all members with the same rows. "
    "Besides the updates, the others get its buffers, and the number and times of its steps. They get no loss, so "
    "nothing guards against divergence. From now on its random numbers have a secret seed, but the noise of its "
    "first step, and any generator of its own, still follow from the seeds in its code"
)


def is_private() -> bool:
    return "opacus" in sys.modules
