"""The modules of the package use each other in one direction."""

import ast
from graphlib import TopologicalSorter
from pathlib import Path


def imports(file):
    """The modules of the package that a file names, also within functions."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.ImportFrom) and (node.level or node.module.startswith("rumormill")):
            module = (node.module or "").removeprefix("rumormill").lstrip(".")
            yield from [module] if module else (own.name for own in node.names)


def test_no_imports_form_a_cycle():
    files = (Path(__file__).parents[1] / "src/rumormill").glob("*.py")
    graph = {file.stem: set(imports(file)) for file in files}
    order = list(TopologicalSorter(graph).static_order())
    assert sorted(order) == sorted(graph)
    assert order.index("_member") < order.index("_launched") < order.index("_hook_optimizers")
