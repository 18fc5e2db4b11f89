"""Losses that have no gradient, or show no small change, with `method="spsa"`."""

import numpy as np
import pytest
import rumormill
import torch

# A single node's run does not depend on timing.
SPSA = {"rows": 600, "nodes": 1, "method": "spsa", "rounds": 40, "no_page": True}

LABELS = np.random.default_rng(0).integers(3, size=600)
X = np.random.default_rng(1).normal(size=(3, 8))[LABELS] + np.random.default_rng(2).normal(size=(600, 8))


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_loss_as_for_inference_trains_in_any_precision(dtype, capsys):
    torch.manual_seed(1)
    model, x, y = torch.nn.Linear(8, 3).to(dtype), torch.tensor(X, dtype=dtype), torch.tensor(LABELS)

    @torch.inference_mode()
    def loss(rows):
        return torch.nn.functional.cross_entropy(model(x[rows]), y[rows]).item()

    rumormill.local(model, loss, **SPSA)
    assert (model(x).argmax(1) == y).float().mean() > 0.8
    assert ("wide (--probe-width)" in capsys.readouterr().err) == (dtype == torch.bfloat16)
    with pytest.raises(TypeError, match='method="spsa"'):
        rumormill.local(model, loss, **SPSA | {"method": "subspace"})


def test_an_error_rate_is_minimized_unless_the_user_keeps_probes_narrow(capsys):
    def error_after(**flags):
        model = {"weight": np.random.default_rng(3).normal(size=(8, 3))}

        def error(rows):
            return np.mean((X[rows] @ model["weight"]).argmax(1) != LABELS[rows])

        rumormill.local(model, error, **SPSA, **flags)
        return error(np.arange(600))

    assert error_after() < 0.3 and "find no slope" not in capsys.readouterr().err
    assert error_after(probe_width=1e-6) > 0.7 and "find no slope" in capsys.readouterr().err


def test_a_flat_loss_is_refused_with_a_pointer_to_minimize():
    with pytest.raises(rumormill.Error, match="would learn nothing.*rumormill.minimize"):
        rumormill.local({"weight": np.zeros(4)}, lambda rows: 1.0, **SPSA | {"rounds": 8})


def test_a_loss_that_is_now_and_then_not_finite_costs_only_those_probes(capsys):
    model, calls = {"weight": np.zeros((8, 3))}, iter(range(10**9))

    def loss(rows):
        return np.nan if next(calls) % 11 == 10 else np.mean((X[rows] @ model["weight"] - np.eye(3)[LABELS[rows]]) ** 2)

    rumormill.local(model, loss, **SPSA)
    assert np.mean((X @ model["weight"]).argmax(1) == LABELS) > 0.8
    assert "the loss rose" not in capsys.readouterr().err


def test_a_row_whose_loss_is_always_nan_ends_the_run():
    model = {"weight": np.zeros(8)}

    def loss(rows):
        return np.mean(np.where(rows == 301, np.nan, (X[rows] @ model["weight"] - LABELS[rows]) ** 2))

    with pytest.raises(rumormill.Error, match="not finite for row 301 .*take it out"):
        rumormill.local(model, loss, **SPSA | {"rounds": 400})
