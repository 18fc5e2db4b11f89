"""`with rumormill.together(model):` around loops with all that PyTorch offers. A run of one member needs no friend."""

import copy
import itertools
import pickle
import queue
from concurrent.futures import ThreadPoolExecutor

import pytest
import rumormill
import torch
from loop import accuracy, make_model, minibatch
from rates import usually
from rumormill._discover import discover
from rumormill._fragments import Fragments
from safetensors.torch import load_file
from torch import nn
from torch.nn.functional import cross_entropy

NODE = {"listen": "127.0.0.1:0", "no_mdns": True, "no_page": True, "timeout": 200}
ALONE = {"members": 1, "export": "out", "on_ticket": lambda ticket: None, **NODE}


@pytest.fixture(autouse=True)
def same_weights():
    torch.manual_seed(1)
    torch.set_num_threads(1)


def take_step(model, *optimizers):
    x, y = minibatch()
    model.zero_grad()
    loss = cross_entropy(model(x.to(next(model.parameters()).dtype)).float(), y)
    loss.backward()
    for optimizer in optimizers:
        optimizer.step()


def assert_is_exported(model):
    """The model has the agreed weights, and the export has all of its tensors."""
    exported, own = load_file("out/model.safetensors"), model.state_dict()
    assert exported.keys() == own.keys()
    assert all(torch.equal(exported[name].to(value.dtype), value) for name, value in own.items())


@pytest.mark.slow
def test_friends_end_with_the_same_weights_although_one_is_compiled_and_pauses():
    tickets, models = queue.Queue(), [make_model(), make_model()]

    def train(model, wrapper, **flags):
        optimizer, seen = torch.optim.AdamW(model.parameters(), 0.01), None
        with rumormill.together(wrapper, optimizer, max_steps=150, members=2, **flags, **NODE) as run:
            while not run.is_finished:
                take_step(model, optimizer)
                if seen is None and run.step >= 52:
                    own = copy.deepcopy(model[0].weight)
                    with run.agreed():
                        seen = copy.deepcopy(model[0].weight)
                    assert torch.equal(own, model[0].weight) and not torch.equal(own, seen)
        return run.number

    with ThreadPoolExecutor() as pool:
        maker = pool.submit(train, models[0], models[0], data_dir="a", on_ticket=tickets.put)
        friend = train(models[1], torch.compile(models[1]), data_dir="b", ticket=tickets.get(timeout=60))
        assert {friend, maker.result()} == {0, 1}
    assert all(map(torch.equal, models[0].state_dict().values(), models[1].state_dict().values()))
    usually(accuracy(models[1]) > 0.85)


def test_several_optimizers_make_one_step_and_later_steps_change_nothing(node):
    model = make_model()
    matrices = [value for value in model.parameters() if value.dim() == 2]
    others = [value for value in model.parameters() if value.dim() < 2]
    optimizers = torch.optim.SGD(matrices, 0.1, 0.9), torch.optim.Adam(others, 0.01)
    with rumormill.together(model, optimizers, max_steps=50, **ALONE) as run:
        for step in range(1, 60):
            take_step(model, *optimizers)
            assert (run.step, run.is_finished) == (min(step, 50), step >= 50)
        last = copy.deepcopy(model)
    assert_is_exported(last)


def test_a_step_that_the_scaler_skips_counts_and_the_last_steps_are_sent(node):
    model, scaler = make_model(), torch.amp.GradScaler("cpu")
    optimizer = torch.optim.AdamW(model.parameters(), 0.01)
    with rumormill.together(model, local_steps=500, group=1, **ALONE) as run:
        for step in range(101):
            x, y = minibatch()
            with torch.autocast("cpu"):
                loss = cross_entropy(model(x), y) * (torch.inf if step == 7 else 1)
            optimizer.zero_grad()
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()
        assert run.step == 101
    assert_is_exported(model)
    assert accuracy(model) > 0.8


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float64])
def test_tied_frozen_and_unused_numbers_stay_as_they_are(dtype):
    model = nn.Sequential(nn.Embedding(40, 16, padding_idx=0), nn.Linear(16, 16), nn.Linear(16, 40)).to(dtype)
    model.twin, model.unused = model[2], nn.Embedding(50, 50).to(dtype)
    model.register_buffer("mask", torch.ones(4, 4).tril().bool())
    model[1].requires_grad_(False)
    first, optimizer = copy.deepcopy(model), torch.optim.Adam(model.parameters(), 0.02)
    with rumormill.together(model, max_steps=100, **ALONE):
        for _ in range(100):
            words = torch.randint(20, (32,))
            loss = cross_entropy(model[2](model[1](model[0](words))).float(), words)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
    assert not model[0].weight[0].any() and torch.equal(model[1].weight, first[1].weight)
    usually(loss < 0.5)
    for now, before in (model[0].weight[20:], first[0].weight[20:]), (model.unused.weight, first.unused.weight):
        assert (now - before).abs().max() <= 2**-22
    assert_is_exported(model)


def test_the_modules_of_a_gan_are_found_without_its_loss_and_its_average():
    maker, critic, scale = make_model(), nn.Linear(2, 1), nn.Parameter(torch.ones(()))
    unshared = copy.deepcopy(maker), nn.CrossEntropyLoss(), nn.Sequential(maker[0])
    optimizers = torch.optim.Adam([*critic.parameters(), scale]), torch.optim.Adam(maker.parameters())
    maker.requires_grad_(False)
    weights = discover(optimizers[0], ())
    names = [name for name, value in weights.trained.items() if any(value is own for own in maker.parameters())]
    assert names == [f"maker.{name}" for name, _ in maker.named_parameters()]
    assert list(weights.trained)[:2] == ["critic.weight", "critic.bias"] and id(scale) in weights.ids
    assert not weights.ids & set(map(id, unshared[0].parameters()))


def test_an_average_within_the_model_and_the_constants_of_a_quantized_layer_are_not_sent():
    class Quantized(nn.Module):
        def _save_to_state_dict(self, state, prefix, keep_vars):
            state[prefix + "absmax"] = torch.ones(100)

    model = nn.ModuleDict({"net": make_model(), "average": make_model(), "base": Quantized()})
    weights = discover(torch.optim.Adam(model["net"].parameters()), ())
    assert weights.names and all(name.startswith("net.") for name in weights.names)
    assert list(weights.fixed) == ["base.absmax"]
    weights.classify(is_of_protocol_20=True)
    assert {"average.0.weight", "base.absmax"} < set(weights.names)


def test_a_look_shows_the_agreed_model_and_costs_no_step(node):
    model = make_model()
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    with rumormill.together(model, local_steps=50, **ALONE) as run:
        first = model[0].weight.clone()
        for _ in itertools.takewhile(lambda _: run.step < 20, itertools.count()):
            take_step(model, optimizer)
        own = model[0].weight.clone()
        assert not torch.equal(own, first) and torch.equal(model.eval()[0].weight, first)
        model.zero_grad()
        optimizer.step()
        assert torch.equal(model[0].weight, own)
        assert torch.equal(pickle.loads(pickle.dumps(model))[0].weight, first)


@pytest.mark.filterwarnings("error:Dynamo does not know")
def test_a_compiled_step_counts(node):
    model = make_model()
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    optimizer.step = torch.compile(optimizer.step, backend="eager")
    with rumormill.together(model, **ALONE) as run:
        for _ in range(20):
            take_step(model, optimizer)
    assert run.step == 20
    assert_is_exported(model)


@pytest.mark.frameworks
def test_lightning_needs_no_callback():
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layers = make_model()

        def training_step(self, batch):
            return cross_entropy(self.layers(batch[0]), batch[1])

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters(), 0.01)

    model, rows = Module(), torch.utils.data.TensorDataset(*minibatch(3200))
    trainer = lightning.Trainer(max_epochs=1, accumulate_grad_batches=2, gradient_clip_val=1, barebones=True)
    with rumormill.together(model, **ALONE) as run:
        trainer.fit(model, torch.utils.data.DataLoader(rows, 16, num_workers=1))
        assert run.step == 100
    assert_is_exported(model)
    assert accuracy(model.layers) > 0.8


@pytest.mark.frameworks
def test_the_trainer_of_transformers_tunes_adapters():
    import peft
    import transformers

    config = transformers.GPT2Config(vocab_size=20, n_positions=8, n_embd=16, n_layer=1, n_head=2)
    model = peft.get_peft_model(transformers.GPT2LMHeadModel(config), peft.LoraConfig(fan_in_fan_out=True))
    rows = [{"input_ids": torch.arange(8), "labels": torch.arange(8)}] * 64
    settings = transformers.TrainingArguments("logs", max_steps=40, learning_rate=0.03, report_to=[], use_cpu=True)
    minibatch = {name: value[None] for name, value in rows[0].items()}
    before = model(**minibatch).loss
    with rumormill.together(model, max_steps=40, **ALONE) as run:
        transformers.Trainer(model, settings, train_dataset=rows).train()
        assert run.is_finished
    assert_is_exported(model)
    assert model(**minibatch).loss < before - 0.02


@pytest.mark.parametrize("place", ["merge", "cut"])
def test_an_interrupted_exchange_spoils_nothing(node, place, monkeypatch):
    model, calls = make_model(), iter(range(1000))
    optimizer, method = torch.optim.AdamW(model.parameters(), 0.01), getattr(Fragments, place)

    def interrupted(*args):
        if next(calls) == {"merge": 83, "cut": 10}[place]:
            raise KeyboardInterrupt
        return method(*args)

    monkeypatch.setattr(Fragments, place, interrupted)
    with rumormill.together(model, local_steps=10, **ALONE), pytest.raises(KeyboardInterrupt):
        for _ in range(200):
            take_step(model, optimizer)
    assert_is_exported(model)
    assert accuracy(model) > 0.8


def test_a_frozen_tensor_that_changes_is_named(node, capsys):
    model = make_model()
    model[3].requires_grad_(False)
    optimizer = torch.optim.SGD(model.parameters())
    with rumormill.together(model, local_steps=2, **ALONE):
        for _ in range(8):
            take_step(model, optimizer)
            model[3].weight.mul_(0.99)
    assert "no optimizer trains 3.weight" in capsys.readouterr().err


def test_mistakes_are_named_and_an_exception_passes():
    with pytest.raises(ValueError, match="0.weight has no numbers yet"), rumormill.together(make_model().to("meta")):
        pass
    with pytest.raises(rumormill.Error, match="--batch is not for a script"), rumormill.together(make_model(), batch=3):
        pass
    model = make_model()
    with pytest.raises(ZeroDivisionError), rumormill.together(model, **ALONE) as run:
        1 / 0  # noqa: B018
    take_step(model, torch.optim.SGD(model.parameters()))
    assert run.step == 0
