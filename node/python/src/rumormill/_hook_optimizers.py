"""The command `rumormill` gives this file to a script's Python as `sitecustomize`.

It hooks into PyTorch's optimizers as soon as the script imports them. Until their first step, nothing else is imported.
"""

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec
from types import ModuleType
from typing import Any


def before_step(optimizer: Any, *_: object) -> None:
    from rumormill._launched import before_step

    before_step(optimizer)


def after_step(optimizer: Any, *_: object) -> None:
    from rumormill._launched import after_step

    after_step(optimizer)


class OptimizerFinder:
    """Finds the module of PyTorch's optimizers as usual, and adds the hooks when it has run."""

    def find_spec(self, name: str, path: Sequence[str] | None, _: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == "torch.optim.optimizer" else None
        loader: Any = spec and spec.loader
        if loader is not None:
            run = loader.exec_module

            def run_and_hook(module: ModuleType) -> None:
                run(module)
                # PyTorch 1 has no such hooks. The node says so when the script ends.
                if hasattr(module, "register_optimizer_step_pre_hook"):
                    module.register_optimizer_step_pre_hook(before_step)
                    module.register_optimizer_step_post_hook(after_step)

            loader.exec_module = run_and_hook
        return spec


def run_hidden_file() -> None:
    """Runs the `sitecustomize` that this one hides, if there is one."""
    others = [folder for folder in sys.path if folder != os.path.dirname(__file__)]
    spec = PathFinder.find_spec("sitecustomize", others)
    if spec and spec.loader:
        spec.loader.exec_module(module_from_spec(spec))


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, OptimizerFinder())
    run_hidden_file()
