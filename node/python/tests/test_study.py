"""`rumormill.study`, and `study --program`. Their runs are simulated, so each result is the same under any load."""

import sys
from pathlib import Path

import numpy as np
import pytest
import rumormill
from plane import ROWS, Plane

QUICK = {"nodes": 4, "family": "complete", "rounds": 24, "probes": 24, "seeds": 1}


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def study(plane, **flags):
    return rumormill.study(plane.model, plane.loss, rows=ROWS, **(QUICK | flags))


def opposite(honest):
    return -30 * honest.mean(0)


def test_functions_are_attacks_and_rules_and_a_seed_repeats_the_study():
    plane = Plane()
    flags = {"faulty": (1, opposite), "rules": [lambda values: np.median(values, 0), lambda values: values.mean(0)]}
    found = study(plane, **flags)
    scores = {run["rule"]: run["score"] for run in found.runs if run["run"] == "attacked"}
    assert scores["lambda.py"] > -5 and scores["lambda_2.py"] < -10, scores
    assert found.grade == found.verdicts[1]["grade"] == "fails" and found.finished
    assert {run["attack"] for run in found.runs} == {"", "opposite.py"}
    assert not plane.model["weights"].any()
    assert f"<td>{scores['lambda.py']:.4f}<" in Path("study/report.html").read_text()
    assert study(plane, out="again", **flags).runs == found.runs
    assert Path("again/command.txt").read_text().startswith("# A script has called rumormill.study")


def test_lists_of_graphs_and_rates_are_compared():
    found = study(Plane(), family=["ring", "star"], rates=["uniform"])
    assert [run["graph"][:4] for run in found.runs] == ["ring", "star"] and found.runs[0]["seconds"] > 0
    assert found.grade is None and len(found.networks) == 2 and found.conclusion
    # Each network begins with the script's own first weights.
    alone = study(Plane(), family="star", rates="uniform", liars=0, out="alone")
    assert alone.runs[0]["score"] == found.runs[1]["score"]


def test_real_runs_leave_the_model_as_it_was():
    plane = Plane()
    assert study(plane, faulty="1:sign-flip", real=True).finished
    assert not plane.model["weights"].any()


def test_mistakes_get_a_sentence():
    with pytest.raises(TypeError, match="who attacks how"):
        study(Plane(), faulty=opposite)
    with pytest.raises(rumormill.Error, match="the rule lambda.py has raised ZeroDivisionError"):
        study(Plane(), faulty=(1, "zero"), rules=lambda values: 1 / 0)
    with pytest.raises(rumormill.Error, match="needs labels, which only the program has"):
        study(Plane(), faulty=(1, "label-flip"))
    with pytest.raises(ZeroDivisionError):
        study(Plane(after_call=lambda calls: 1 / (3000 - calls)), faulty=(1, "zero"))


def test_pytorch_is_seeded_in_an_attack():
    Path("noise.py").write_text(
        "import torch\nscale = torch.rand(1)\ndef attack(honest): return 99 * scale * torch.randn(honest.shape[1])"
    )
    first, second = (study(Plane(), faulty="1:noise.py", out=out, python=sys.executable).runs for out in "ab")
    assert first == second
