"""The noise of differential privacy follows from no seed that another member can know."""

import sys
from pathlib import Path

import pytest
from commands import end, start, written

# As in Opacus, the noise is drawn before the first step, by a function that other modules import.
OPACUS = {
    "__init__.py": "from . import optimizers",
    "optimizer.py": """
import torch
def _generate_noise(std, reference, generator=None, secure_mode=False):
    return torch.normal(mean=0, std=std, size=reference.shape, generator=generator)
""",
    "optimizers.py": """
from .optimizer import _generate_noise
def noise(reference, generator=None):
    return _generate_noise(std=2.0, reference=reference, generator=generator)
""",
}

SCRIPT = """
import contextlib, opacus, rumormill, torch
model = torch.nn.Linear(2, 2)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
def noise(*generator):
    torch.manual_seed(1)
    return opacus.optimizers.noise(torch.zeros(10000), *generator)
def own():
    return noise(torch.Generator().manual_seed(1))
with {block}:
    print(torch.equal(noise(), noise()), torch.equal(own(), own()), round(float(noise().std())))
    for _ in range(4):
        model(torch.ones(2)).sum().backward()
        optimizer.step()
"""


@pytest.fixture(autouse=True)
def opacus():
    Path("opacus").mkdir()
    for name, source in OPACUS.items():
        Path("opacus", name).write_text(source)


def test_a_script_behind_the_command_gets_secret_noise_from_its_first_step():
    script = written(SCRIPT.format(block="contextlib.nullcontext()"))
    out, _ = end(start("local --no-page --nodes 1", sys.executable, script))
    assert out.split()[:3] == ["False", "True", "2"]


def test_a_block_gets_it_too(node, monkeypatch, capsys):
    monkeypatch.syspath_prepend(".")
    flags = "members=1, export='out', no_page=True, no_mdns=True, listen='127.0.0.1:0'"
    block = f"rumormill.together(model, optimizer, {flags})"
    try:
        exec(SCRIPT.format(block=block), {})
    finally:
        for name in [name for name in sys.modules if name.split(".")[0] == "opacus"]:
            del sys.modules[name]
    assert "False True 2" in capsys.readouterr().out
