"""PyTorch modules behind `loss(rows)`."""

import runpy
import socket
from pathlib import Path

import pytest
import rumormill
import torch
from rates import usually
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
@pytest.mark.slow
def test_a_module_with_dropout_learns_and_loads_its_export(dtype, capsys):
    def module():
        return nn.Sequential(nn.Linear(8, 512), nn.ReLU(), nn.Dropout(0.1), nn.Linear(512, 2)).to(dtype)

    model, loaded = module(), module()
    usually(train(model, rounds=300, export="out") > 0.9)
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


@pytest.mark.rate
def test_a_loss_may_take_derivatives_itself():
    model = nn.Linear(1, 1, bias=False)

    def loss(rows):
        x = torch.ones(len(rows), 1, requires_grad=True)
        return (torch.autograd.grad(model(x).sum(), x, create_graph=True)[0] - 2).square().mean()

    rumormill.local(model, loss, rows=50, rounds=600, **SHORT)
    assert model.weight.item() == pytest.approx(2, 0.1)


@pytest.mark.rate
def test_a_policy_learns_from_rewards():
    model, x = nn.Linear(4, 4), torch.randn(500, 4)

    def loss(rows):
        policy = torch.distributions.Categorical(logits=model(x[rows]))
        actions = policy.sample()
        reward = (actions == x[rows].argmax(1)).float()
        surrogate = -(policy.log_prob(actions) * (reward - reward.mean())).mean()
        return surrogate - surrogate.detach() - reward.mean()

    assert rumormill.local(model, loss, rows=500, rounds=200, **SHORT)["loss"]["mean"] < -0.7


@pytest.mark.rate
def test_the_same_row_gets_new_random_numbers_in_each_step():
    model, draws = nn.Linear(1, 1), set()

    def loss(rows):
        draws.add(float(noise := torch.randn(1)))
        return (model(noise) - 1).square().mean()

    rumormill.local(model, loss, rows=5, batch=1, rounds=100, **SHORT)
    assert len(draws) > 100


@pytest.mark.filterwarnings("ignore:the buffers")
def test_the_export_of_a_wrapped_module_is_its_whole_state_and_starts_a_new_run():
    def module():
        return nn.Sequential(nn.Linear(8, 8).requires_grad_(False), nn.BatchNorm1d(8), nn.Linear(8, 2))

    model, loaded = module(), module()
    train(nn.DataParallel(model), rounds=8, export="out")
    loaded.load_state_dict({name: torch.tensor(value) for name, value in load_file("out/model.safetensors").items()})
    assert all(map(torch.equal, model.state_dict().values(), loaded.state_dict().values()))
    train(loaded, rounds=2, from_="out")


def test_padding_stays_and_a_loop_around_the_call_changes_nothing():
    model, words = nn.Sequential(nn.Embedding(9, 4, padding_idx=0), nn.Linear(4, 9)), torch.arange(200) % 8 + 1
    socket.setdefaulttimeout(5)
    try:
        with torch.autocast("cpu"), torch.inference_mode():
            loss = rumormill.local(
                model,
                lambda rows: {"loss": nn.functional.cross_entropy(model(words[rows]), words[rows])},
                rows=200,
                rounds=200,
                **SHORT,
            )["loss"]
    finally:
        socket.setdefaulttimeout(None)
    assert not model[0].weight[0].any()
    usually(loss["mean"] < loss["before"] / 2)


def test_likely_mistakes_are_named():
    model, outside = nn.Linear(1, 1), nn.Parameter(torch.ones(3))

    def unpacking(batch):
        x, y = batch

    def backward(rows):
        (loss := model(torch.ones(1)).sum()).backward()
        return loss

    for loss, flags, says in [
        (unpacking, {}, "row numbers, not a minibatch"),
        (backward, {}, "calls backward"),
        (backward, {"optimizer": "adam"}, "rumormill.together"),
    ]:
        with pytest.raises((TypeError, ValueError, RuntimeError), match=says):
            rumormill.local(model, loss, rows=90, **SHORT, **flags)

    def scaled(rows):
        return (model(torch.ones(1)) * outside).square().sum()

    with pytest.raises(ValueError, match=r"outside the model, of shapes \[3\].*requires_grad_"):
        rumormill.local(model, scaled, rows=90, rounds=2, **SHORT)
    outside.requires_grad_(False)
    rumormill.local(model, scaled, rows=90, rounds=2, **SHORT)


@pytest.mark.slow
def test_the_adapters_example_tells_good_from_bad():
    import transformers

    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "good", "bad", "film"]
    Path("words.txt").write_text("\n".join(words))
    transformers.BertTokenizerFast("words.txt").save_pretrained("tiny")
    sizes = {"hidden_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 32}
    config = transformers.BertConfig(vocab_size=len(words), **sizes, initializer_range=0.2)
    transformers.BertModel(config).save_pretrained("tiny")
    Path("texts.csv").write_text("text,label\n" + "good film,yes\nbad film,no\n" * 40)
    usually(example("adapters.py")("tiny", "texts.csv", rounds=64, **SHORT)["accuracy"]["mean"] > 0.9)
    assert Path("adapter/adapter_config.json").exists()
