"""Finds the model of a script that names none: the outermost modules around the parameters of its optimizers."""

import gc
from collections import Counter
from collections.abc import Collection

import torch

from ._observe import variables_of_callers
from ._torch import unwrapped
from ._weights import Weights, optimized


def discover(first: torch.optim.Optimizer, retired: Collection[object]) -> Weights:
    """The weights of all optimizers that exist at the first step, but the `retired` ones of earlier trainings."""
    gc.collect()
    # `isinstance` would wake lazy objects of other packages.
    things = gc.get_objects()
    modules: list[torch.nn.Module] = [
        thing for thing in things if issubclass(type(thing), torch.nn.Module) and is_built(thing)
    ]
    others = [thing for thing in things if issubclass(type(thing), torch.optim.Optimizer) and thing is not first]
    others = [other for other in others if not any(other is old for old in retired)]
    # The order of all this must be the same at every member.
    optimizers = [first, *sorted(others, key=lambda other: [tuple(value.shape) for value in optimized(other)])]
    places = {id(value): place for place, value in enumerate(v for each in optimizers for v in optimized(each))}
    inner = {id(child) for module in modules for child in module.children()}
    roots = [module for module in modules if id(module) not in inner]
    owned = {id(root): {id(value) for value in root.parameters()} for root in roots}
    chosen, missing = [], set(places)
    while roots:
        best = max(roots, key=lambda root: (len(owned[id(root)] & missing), -len(owned[id(root)])))
        if not (found := owned[id(best)] & missing):
            break
        chosen.append((min(places[value] for value in found), best))
        missing -= found
    return Weights(named([root for _, root in sorted(chosen, key=lambda pair: pair[0])]), optimizers, are_all=True)


def is_built(module: torch.nn.Module) -> bool:
    """A module whose constructor has failed lacks even its list of children."""
    try:
        next(module.children(), None)
    except AttributeError:
        return False
    return True


def named(roots: list[torch.nn.Module]) -> dict[str, torch.nn.Module]:
    """The modules by the prefix of their tensors' names: their variable, or else their class. One needs none."""
    if len(roots) == 1:
        return {"": roots[0]}
    variables = {id(value): name for name, value in variables_of_callers()}
    names = [variables.get(id(root), type(unwrapped(root)).__name__) for root in roots]
    counts = Counter(names)
    prefixes = [f"{name}{number}." if counts[name] > 1 else f"{name}." for number, name in enumerate(names)]
    return dict(sorted(zip(prefixes, roots, strict=True), key=lambda pair: pair[0]))
