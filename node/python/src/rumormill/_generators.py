"""Random generators without a seed. If one splits off validation rows, members validate on each other's training rows.

`_hook_optimizers.py` notes where they are made. Different seeds of the default generators are found by `_watch.py`.
"""

import ast
import sys

from ._length import has_line, loops_of, tree_of
from ._observe import LIBRARIES, frames_of_script
from ._watch import warn


def warn_of_unseeded() -> None:
    """It must be called from within a step."""
    places: list[tuple[str, int]] = getattr(sys, "rumormill_unseeded", [])
    own = [place for place in places if not place[0].startswith(LIBRARIES) and "-packages" not in place[0]]
    places.clear()
    if place := next((place for place in own if not serves_only_the_loop(*place)), None):
        warn(
            f"{place[0]}:{place[1]} makes a random generator without a seed. If it splits off validation rows, each "
            "member validates on rows that the others train on, and looks too good; give it a fixed seed"
        )


def serves_only_the_loop(file: str, line: int) -> bool:
    """Whether the generator of this line is used only within the training loop, as for drawing minibatches."""
    frames = (frame for frame in frames_of_script() if frame.f_code.co_filename == file)
    loops = [loop for frame in frames for loop in loops_of(frame)]
    tree = tree_of(file)
    nodes = list(ast.walk(tree)) if tree else []
    made = (own for own in nodes if isinstance(own, ast.Assign) and has_line(own, line))
    names = {ast.unparse(own.targets[0]) for own in made if is_generator(own.value)}
    uses = [own.lineno for own in nodes if isinstance(own, ast.Name) and own.id in names and own.lineno != line]
    return all(any(has_line(loop, use) for loop in loops) for use in uses or [line])


def is_generator(value: ast.expr) -> bool:
    return isinstance(value, ast.Call) and ast.unparse(value.func).endswith(("rng", "Random", "State", "Generator"))
