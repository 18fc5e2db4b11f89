"""The command `rumormill` gives this file to a script's Python as `sitecustomize`.

It hooks into PyTorch as soon as the script imports it. Until an optimizer's first step, nothing else is imported.
Older Pythons read this file, too, so that they can be refused.
"""

from __future__ import annotations

import functools
import itertools
import os
import random
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec
from types import FunctionType, MethodType, ModuleType
from typing import Any

# A sampler's rows are shuffled anew in runs of this length.
WINDOW = 1 << 20
# At most this number of generators without a seed is noted.
PLACES_MAX = 1000
# The samplers that draw at random. Some do so only if their attribute `shuffle` is true.
SAMPLERS = ("RandomSampler", "SubsetRandomSampler", "WeightedRandomSampler", "DistributedSampler")


class StepHooks:
    """Calls two functions around each step of an optimizer, also one that a `GradScaler` skips."""

    def __init__(self, before: Callable[[Any], None], after: Callable[[Any, Any], None]) -> None:
        self.before, self.after, self.calls = before, after, 0
        self.call: Callable[[Any, bool], None] = self.count_and_call
        # What the closure of the present step has returned first.
        self.loss: Any = None

    def before_step(self, optimizer: Any, args: Any = (), keys: Any = None) -> Any:
        """Returns the step's arguments, with a closure that tells its loss."""
        if not self.calls:
            self.call = uncompiled(self.call)
        self.call(optimizer, True)
        if keys and callable(keys.get("closure")):
            return args, {**keys, "closure": self.telling(keys["closure"])}
        if len(args) == 2 and type(args[1]) in (FunctionType, MethodType, functools.partial):
            return (args[0], self.telling(args[1])), keys
        return None

    def telling(self, closure: Callable[..., Any]) -> Callable[..., Any]:
        def told(*args: Any, **keys: Any) -> Any:
            loss = closure(*args, **keys)
            self.loss = loss if self.loss is None else self.loss
            return loss

        return told

    def after_step(self, optimizer: Any, *_: object) -> None:
        self.call(optimizer, False)

    def count_and_call(self, optimizer: Any, is_before: bool) -> None:
        self.calls += 1
        loss, self.loss = self.loss, None
        if is_before:
            self.before(optimizer)
        else:
            self.after(optimizer, loss)

    def hook_optimizers(self, module: Any) -> None:
        module.register_optimizer_step_pre_hook(self.before_step)
        module.register_optimizer_step_post_hook(self.after_step)

    def hook_scaler(self, module: Any) -> None:
        """A script counts a skipped step like any other, and so does its schedule."""
        if not (step := vars(module.GradScaler).get("step")):
            return

        @functools.wraps(step)
        def counted(scaler: Any, optimizer: Any, *args: Any, **keys: Any) -> Any:
            calls = self.calls
            result = step(scaler, optimizer, *args, **keys)
            if self.calls == calls:
                self.before_step(optimizer)
                self.after_step(optimizer)
            return result

        module.GradScaler.step = counted

    def hook_fastai(self, module: Any) -> None:
        """Its optimizers are not PyTorch's, but have the same `param_groups`."""
        step = module.Optimizer.step

        @functools.wraps(step)
        def hooked(optimizer: Any, *args: Any, **keys: Any) -> None:
            self.before_step(optimizer)
            step(optimizer, *args, **keys)
            self.after_step(optimizer)

        module.Optimizer.step = hooked


def is_compiling() -> bool:
    """As in `_observe.py`, which must not be imported while PyTorch traces."""
    import torch

    return hasattr(torch, "compiler") and hasattr(torch.compiler, "is_compiling") and torch.compiler.is_compiling()


def uncompiled(function: Callable[[Any, bool], None]) -> Callable[[Any, bool], None]:
    """`torch.compile` of a step must not trace the hooks."""
    import torch

    return torch.compiler.disable(function) if hasattr(torch, "compiler") else function


def hook_samplers(module: Any, salt: Callable[[], int]) -> None:
    """Gives this member its own order of rows, even if the script's seed is fixed.

    No generator is touched, so no split is. A salt of zero keeps the script's order.
    """

    def reordered(draw: Callable[[Any], Iterator[int]]) -> Callable[[Any], Iterator[int]]:
        @functools.wraps(draw)
        def __iter__(sampler: Any) -> Iterator[int]:
            rows, own = draw(sampler), salt()
            return shuffled(rows, own) if own and getattr(sampler, "shuffle", True) else rows

        return __iter__

    for sampler in filter(None, map(vars(module).get, SAMPLERS)):
        if sampler.__module__ == module.__name__:
            sampler.__iter__ = reordered(sampler.__iter__)


def shuffled(rows: Iterator[int], salt: int) -> Iterator[int]:
    """The same rows and salt give the same order, so the ranks of a group stay in step."""
    while window := list(itertools.islice(rows, WINDOW)):
        random.Random(f"{salt} {window[:16]}").shuffle(window)
        yield from window


def refuse(reason: str) -> None:
    sys.exit(f"error: {reason}")


def watch_backward(autograd: Any, hooks: StepHooks) -> None:
    """Refuses a script whose weights change from one backward pass to the next, without a step that the hooks see."""
    watched, seen = list[Any](), list[Any]()

    def check(losses: Any) -> None:
        from rumormill._torch import parameters_of

        loss = losses[0] if isinstance(losses, (list, tuple)) and losses else losses  # noqa: UP038
        watched[:] = watched or itertools.islice(parameters_of(loss) if hasattr(loss, "grad_fn") else (), 1)
        with suppress(RuntimeError):
            sums = [float(value.detach().float().abs().sum()) for value in watched]
            seen.extend(sums if sums != seen[-1:] else [])
        if len(seen) > 4:
            refuse(
                "your script changes its weights without `step` of a torch.optim.Optimizer, as Keras's optimizers "
                "do, so it would train alone; let an optimizer of PyTorch take its steps"
            )

    def watch(name: str) -> None:
        plain = getattr(autograd, name)

        @functools.wraps(plain)
        def watching(*args: Any, **keys: Any) -> Any:
            if hooks.calls:
                setattr(autograd, name, plain if getattr(autograd, name) is watching else getattr(autograd, name))
                watched.clear()
            elif not is_compiling():
                check(args[0] if args else keys.get("tensors", keys.get("outputs")))
            return plain(*args, **keys)

        setattr(autograd, name, watching)

    watch("backward")
    watch("grad")


def hook_saving(serialization: Any) -> None:
    """`torch.save` opens its file in C++, where Python's audit does not see it."""
    save, mirror = serialization.save, sys.modules.get("_rumormill_mirror")

    @functools.wraps(save)
    def saving(obj: Any, f: Any, *args: Any, **keys: Any) -> Any:
        if mirror:
            mirror.make_own(f)
        return save(obj, f, *args, **keys)

    serialization.save = saving if mirror else save


def noting_caller(function: Callable[..., Any], is_unseeded: Callable[..., bool]) -> Callable[..., Any]:
    """Notes the lines that make a generator without a seed, for `_generators.py`."""

    @functools.wraps(function)
    def noting(*args: Any, **keys: Any) -> Any:
        places = vars(sys).setdefault("rumormill_unseeded", [])
        if not launched.calls and is_unseeded(*args, **keys) and len(places) < PLACES_MAX:
            caller = sys._getframe(1)
            places.append((caller.f_code.co_filename, caller.f_lineno))
        return function(*args, **keys)

    return noting


def hook_numpy_generators(module: Any) -> None:
    """Each generator of NumPy without a seed gets its entropy from this function."""
    if hasattr(module, "randbits"):
        module.randbits = noting_caller(module.randbits, lambda bits: True)


def hook_python_generators(module: Any) -> None:
    def is_unseeded(own: Any, x: object = None) -> bool:
        return x is None and type(own) is module.Random

    module.Random.__init__ = noting_caller(module.Random.__init__, is_unseeded)


def before_step(optimizer: Any) -> None:
    """Imports the package, which takes the place of both functions."""
    from rumormill import _launched

    launched.before, launched.after = _launched.before_step, _launched.after_step
    _launched.before_step(optimizer)


launched = StepHooks(before_step, lambda optimizer, loss: None)


def hook_optimizers(module: ModuleType) -> None:
    if sys.version_info < (3, 10):  # noqa: UP036
        refuse("rumormill needs Python 3.10 or newer, but your script runs in an older one")
    if not hasattr(module, "register_optimizer_step_pre_hook"):
        refuse("rumormill needs PyTorch 2 or newer, but your script has an older one")
    launched.hook_optimizers(module)


def hook_opacus(_: ModuleType) -> None:
    """Opacus draws the noise of a step before any hook of that step runs."""
    from rumormill._privacy import make_noise_secret

    make_noise_secret()


def salt() -> int:
    return int(os.environ.get("RUMORMILL_SHUFFLE", 0))


# What is done to a module when it has run.
HOOKED: dict[str, Callable[[ModuleType], None]] = {
    "torch.optim.optimizer": hook_optimizers,
    "torch.amp.grad_scaler": launched.hook_scaler,
    "torch.cuda.amp.grad_scaler": launched.hook_scaler,
    "torch.autograd": lambda module: watch_backward(module, launched),
    "torch.utils.data.sampler": lambda module: hook_samplers(module, salt),
    "torch.utils.data.distributed": lambda module: hook_samplers(module, salt),
    "torch.serialization": hook_saving,
    "fastai.optimizer": launched.hook_fastai,
    "opacus": hook_opacus,
    "numpy.random.bit_generator": hook_numpy_generators,
}


class Finder:
    """Finds these modules as usual, and hooks into them."""

    def find_spec(self, name: str, path: Sequence[str] | None, _: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in HOOKED else None
        loader: Any = spec and spec.loader
        if loader is not None:
            run = loader.exec_module

            def run_and_hook(module: ModuleType) -> None:
                run(module)
                HOOKED[name](module)

            loader.exec_module = run_and_hook
        return spec


def run_hidden_file() -> None:
    """Runs the `sitecustomize` that this one hides, if there is one."""
    others = [folder for folder in sys.path if folder != os.path.dirname(__file__)]
    spec = PathFinder.find_spec("sitecustomize", others)
    if spec and spec.loader:
        spec.loader.exec_module(module_from_spec(spec))


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, Finder())
    hook_python_generators(random)
    if "RUMORMILL_MIRROR" in os.environ:
        __import__("_rumormill_mirror").install()
    # The node warns if this file is missing.
    with suppress(KeyError, OSError):
        open(os.path.splitext(os.environ["RUMORMILL_SOCKET"])[0] + ".hooked", "w").close()
    run_hidden_file()
