"""PyTorch modules, and the examples on small data."""

import runpy
from pathlib import Path

import numpy as np
import pytest
import rumormill
import torch
import transformers
from rumormill._torch import TorchModel
from safetensors.numpy import load_file
from torch import nn

SHORT = {"nodes": 2, "no_page": True}


@pytest.fixture(autouse=True)
def same_weights():
    torch.manual_seed(1)
    torch.set_num_threads(1)


def train(model, **flags):
    x = torch.randn(600, 8).to(next(model.parameters()).dtype)
    y = (x[:, 0] * x[:, 1] > 0).long()
    rumormill.local(
        model, lambda rows: nn.functional.cross_entropy(model(x[rows]).float(), y[rows]), rows=600, **SHORT, **flags
    )
    return (model.eval()(x).argmax(1) == y).float().mean()


def example(name):
    return runpy.run_path(str(Path(__file__).parent.parent / "examples" / name))["train"]


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_module_with_dropout_learns_and_loads_its_export(dtype, capsys):
    def module():
        return nn.Sequential(nn.Linear(8, 512), nn.ReLU(), nn.Dropout(0.1), nn.Linear(512, 2)).to(dtype)

    model, loaded = module(), module()
    assert train(model, rounds=300, export="out") > 0.9
    assert "for the same rows and seed" not in capsys.readouterr().err
    loaded.load_state_dict(
        {name: torch.from_numpy(value) for name, value in load_file("out/model.safetensors").items()}
    )
    assert all(map(torch.equal, model.parameters(), loaded.parameters()))


def test_frozen_parameters_stay_and_change_the_description():
    model = nn.Sequential(nn.Linear(8, 8).requires_grad_(False), nn.Linear(8, 2))
    before = TorchModel(model).describe(None, None)
    train(model, rounds=8)
    assert TorchModel(model).describe(None, None) == before and len(before["tensors"]) == 2
    model[0].bias[0] += 1e-3
    assert TorchModel(model).describe(None, None)["frozen"] != before["frozen"]


def test_changing_buffers_and_unused_parameters_are_named():
    model = nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.Linear(8, 2))
    model.unused = nn.Parameter(torch.tensor(1.0))
    with pytest.warns(UserWarning) as warned:
        train(model, rounds=8)
    said = " ".join(str(warning.message) for warning in warned)
    assert "no gradient for unused" in said and "buffers 1.running_mean" in said


@pytest.mark.filterwarnings("ignore:the buffers")
def test_statistics_fit_the_final_weights_unless_they_are_pretrained():
    for is_training in True, False:
        model = nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8, momentum=1e-6), nn.Linear(8, 2)).train(is_training)
        train(model, rounds=8)
        variances = model[0].weight.square().sum(1) if is_training else torch.ones(8)
        assert torch.allclose(model[1].running_var, variances, rtol=0.3 * is_training)


def test_a_loss_may_take_derivatives_itself():
    model = nn.Linear(1, 1, bias=False)

    def loss(rows):
        x = torch.ones(len(rows), 1, requires_grad=True)
        return (torch.autograd.grad(model(x).sum(), x, create_graph=True)[0] - 2).square().mean()

    rumormill.local(model, loss, rows=50, rounds=600, **SHORT)
    assert model.weight.item() == pytest.approx(2, 0.1)


def test_a_policy_learns_from_rewards():
    model, x = nn.Linear(4, 4), torch.randn(500, 4)

    def loss(rows):
        policy = torch.distributions.Categorical(logits=model(x[rows]))
        actions = policy.sample()
        reward = (actions == x[rows].argmax(1)).float()
        surrogate = -(policy.log_prob(actions) * (reward - reward.mean())).mean()
        return surrogate - surrogate.detach() - reward.mean()

    assert rumormill.local(model, loss, rows=500, rounds=200, **SHORT)["loss"]["mean"] < -0.7


def test_the_resnet_example_tells_red_from_green():
    records = np.random.RandomState(1).randint(0, 128, (64, 3073), np.uint8)
    for label in 0, 1:
        records[label::2, 0] = label
        records[label::2, 1 + 1024 * label : 1025 + 1024 * label] += 100
    records.tofile("images.bin")
    assert example("resnet.py")("images.bin", "images.bin", rounds=32, batch=8, **SHORT)["accuracy"]["mean"] > 0.9


def test_the_gpt_example_learns_a_sentence():
    Path("text.txt").write_text("all work and no play. " * 300)
    loss = example("gpt.py")("text.txt", rounds=48, **SHORT)["loss"]
    assert loss["mean"] < loss["before"] / 2


def test_the_adapters_example_tells_good_from_bad():
    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "good", "bad", "film"]
    Path("words.txt").write_text("\n".join(words))
    transformers.BertTokenizerFast("words.txt").save_pretrained("tiny")
    config = transformers.BertConfig(len(words), 32, 1, 2, 32, initializer_range=0.2)
    transformers.BertModel(config).save_pretrained("tiny")
    Path("texts.csv").write_text("text,label\n" + "good film,yes\nbad film,no\n" * 40)
    assert example("adapters.py")("tiny", "texts.csv", rounds=64, **SHORT)["accuracy"]["mean"] > 0.9
    assert Path("adapter/adapter_config.json").exists()
