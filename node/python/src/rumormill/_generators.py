"""Random generators without a seed. If one splits off validation rows, members validate on each other's training rows.

`_hook_optimizers.py` notes where they are made. Different seeds of the default generators are found by `_watch.py`.
"""

import ast
import os
import sys

from ._length import called, has_line, loops_of, tree_of
from ._observe import LIBRARIES, frames_of_script
from ._watch import warn

GENERATORS = ("default_rng", "Generator", "RandomState", "Random")


def warn_of_unseeded() -> None:
    """It must be called from within a step."""
    places: list[tuple[str, int]] = getattr(sys, "rumormill_unseeded", [])
    own = [place for place in places if is_own(place[0])]
    places.clear()
    if place := next((place for place in own if not (gets_a_seed(*place) or serves_only_the_loop(*place))), None):
        warn(
            f"{place[0]}:{place[1]} makes a random generator without a seed. If it splits off validation rows, each "
            "member validates on rows that the others train on, and looks too good; give it a fixed seed"
        )


def is_own(file: str) -> bool:
    """Whether a file lies in the working directory or beside the script, and is no part of an installed package."""
    main = getattr(sys.modules["__main__"], "__file__", "")
    folders = (os.path.join(os.getcwd(), ""), os.path.join(os.path.dirname(os.path.abspath(main or "train.py")), ""))
    return os.path.abspath(file).startswith(folders) and not file.startswith(LIBRARIES) and "-packages" not in file


def gets_a_seed(file: str, line: int) -> bool:
    """`RandomState(42)` begins without a seed, too, and so does a generator whose `seed` is called later."""
    seeding = {f"{name}.seed" for name in names_made_in(file, line)}
    calls = [own for own in nodes_of(file) if isinstance(own, ast.Call) and (own.args or own.keywords)]
    if any(has_line(own, line) and called(own) == "RandomState" for own in calls):
        return True
    return any(ast.unparse(own.func) in seeding for own in calls)


def serves_only_the_loop(file: str, line: int) -> bool:
    """Whether the generator of this line is used only within the training loop, as for drawing minibatches."""
    frames = (frame for frame in frames_of_script() if frame.f_code.co_filename == file)
    loops = [loop for frame in frames for loop in loops_of(frame)]
    names = names_made_in(file, line)
    uses = [own.lineno for own in nodes_of(file) if isinstance(own, ast.Name) and own.id in names]
    return all(any(has_line(loop, use) for loop in loops) for use in set(uses) - {line} or [line])


def names_made_in(file: str, line: int) -> set[str]:
    made = (own for own in nodes_of(file) if isinstance(own, ast.Assign) and has_line(own, line))
    return {ast.unparse(own.targets[0]) for own in made if called(own.value) in GENERATORS}


def nodes_of(file: str) -> list[ast.AST]:
    tree = tree_of(file)
    return list(ast.walk(tree)) if tree else []
