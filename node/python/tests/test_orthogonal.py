"""Members orthogonalize their steps where that is cheap and their rows are fresh, and change nothing else."""

import copy
import math
import re
import sys
from collections import OrderedDict
from types import SimpleNamespace

import pytest
import torch
from commands import are_equal, end, start, written
from rates import usually
from rumormill import _device, _orthogonal
from rumormill._group import Group
from rumormill._orthogonal import Orthogonalizer, hidden_matrices
from rumormill._rows import Freshness
from rumormill._weights import Weights, optimized
from torch import nn
from torch.utils.data import DataLoader


class Loop:
    """Trains a model beside a plain copy, both along the same gradients. One direction dominates these."""

    def __init__(self, make=torch.optim.SGD, **keys):
        torch.manual_seed(0)
        self.model = nn.Sequential(nn.Linear(48, 32), nn.Linear(32, 40))
        self.plain = copy.deepcopy(self.model)
        self.optimizers = [make(own.parameters(), 0.01, **keys) for own in (self.model, self.plain)]
        self.rule = Orthogonalizer(Weights({"": self.model}, self.optimizers[:1]), Group())
        self.rule.is_wanted = self.rule.is_forced = True
        self.mask, self.noise = torch.ones(32, 48), 1

    def take(self, steps, between=lambda model: None):
        for _ in range(steps):
            for value, other in zip(self.model.parameters(), self.plain.parameters(), strict=True):
                mask = self.mask if value.shape == self.mask.shape else 1
                gradient = mask * (1 + self.noise * torch.randn(value.shape))
                value.grad, other.grad = gradient.to(value), gradient.to(other)
            self.rule.before_step(self.optimizers[0], set(map(id, optimized(self.optimizers[0]))))
            for optimizer in self.optimizers:
                optimizer.step()
            self.rule.after_step()
            with torch.no_grad():
                between(self.model), between(self.plain)
        return self

    def changed(self):
        pairs = zip(self.model.named_parameters(), self.plain.parameters(), strict=True)
        return [name for (name, value), other in pairs if not torch.equal(value, other)]


@pytest.fixture
def ample_time(monkeypatch):
    monkeypatch.setattr(_orthogonal, "TIME_SHARE", math.inf)


@pytest.mark.parametrize("noise", [1, 2])
def test_six_steps_get_even_singular_values_and_keep_their_progress_with_at_most_twice_their_norm(ample_time, noise):
    loop = Loop()
    loop.noise = noise
    loop.take(6)
    before = loop.model[0].weight.detach().clone()
    assert not loop.take(5, lambda model: model[0].weight.add_(1)).changed()
    assert loop.take(1).changed() == ["0.weight"]
    new, old = (own[0].weight.detach() - before - 5 for own in (loop.model, loop.plain))
    progress, growth = (new * old).sum() / old.square().sum(), new.norm() / old.norm()
    assert abs(max(progress, growth / 2) - 1) < 1e-3 and (progress < 0.9) == (noise == 1)
    new, old = torch.linalg.svdvals(new), torch.linalg.svdvals(old)
    assert old[0] > 6 * old[16] and new[0] < 2 * new[16]


def test_weights_without_a_gradient_stay_as_the_optimizer_leaves_them(ample_time):
    loop = Loop(torch.optim.AdamW, weight_decay=0.1)
    loop.mask = (torch.rand(32, 48) < 0.5) * (torch.arange(32)[:, None] > 3)
    assert loop.take(30).changed() == ["0.weight"]
    assert torch.equal(loop.model[0].weight == loop.plain[0].weight, ~loop.mask)


def test_a_step_that_fails_or_a_model_that_moves_spoils_no_sum(ample_time):
    loop = Loop().take(1, lambda model: model[0].weight.add_(100)).take(8)
    loop.rule.before_step(loop.optimizers[0], {id(loop.model[0].weight)})
    assert not loop.take(5).changed() and loop.take(1).changed()
    loop.model.double(), loop.plain.double()
    loop.take(12)
    assert (loop.model[0].weight - loop.plain[0].weight).abs().max() < 1


def test_only_the_wide_matrices_of_hidden_layers_are_chosen():
    layers = {
        "letters": nn.Embedding(64, 64),
        "tied": nn.Linear(64, 64),
        "convolution": nn.Conv2d(4, 32, 3),
        "attention": nn.MultiheadAttention(32, 2),
        "adapter": nn.Linear(64, 16),
        "frozen": nn.Linear(64, 64).requires_grad_(False),
        "half": nn.Linear(64, 64).bfloat16(),
        "head": nn.Linear(64, 64),
    }
    model = nn.ModuleDict({f"{name}_": layer for name, layer in layers.items()})
    model.places, layers["tied"].weight = nn.Parameter(torch.ones(64, 64)), layers["letters"].weight
    names = {id(value): name for name, value in model.named_parameters()}
    chosen = [names[id(value)] for value in hidden_matrices(Weights({"": model}, []))]
    assert chosen == ["convolution_.weight", "attention_.in_proj_weight", "attention_.out_proj.weight"]


def test_the_steps_of_muon_stay(ample_time):
    assert not Loop(type("MuonWithAuxAdam", (torch.optim.SGD,), {})).take(20).changed()


def test_a_full_device_gets_no_sums(ample_time, monkeypatch, capsys):
    monkeypatch.setattr(_device, "free_bytes", lambda device: 100_000)
    assert not Loop().take(20).changed() and "too little free memory" in capsys.readouterr().err


@pytest.mark.parametrize(("cost", "corrections"), [(0.1, 49), (0.9, 15), (9, 1)])
def test_the_number_of_steps_follows_from_the_cost(cost, corrections, monkeypatch, capsys):
    clock, correct = {"wall": 0, "corrections": 0}, _orthogonal.Matrix.correct
    monkeypatch.setattr(_orthogonal.time, "monotonic", lambda: clock["wall"])
    monkeypatch.setattr(_device.time, "thread_time", lambda: cost * clock["corrections"])

    def counted(matrix):
        clock["corrections"] += 1
        correct(matrix)

    monkeypatch.setattr(_orthogonal.Matrix, "correct", counted)
    Loop().take(300, lambda model: clock.update(wall=clock["wall"] + 0.5))
    assert clock["corrections"] == corrections
    assert ("more than 5 % of its time" in capsys.readouterr().err) == (corrections == 1)


def test_a_gpu_is_waited_for_only_twice_and_no_single_slow_timing_counts(monkeypatch):
    times, stopwatch, counted = iter([0, 9, 10, 12]), _device.Stopwatch(), []
    monkeypatch.setattr(_device, "idle_time", lambda device: next(times))
    for _ in range(5):
        with stopwatch.running(torch.device("cuda"), "one kind"):
            pass
        counted.append(stopwatch.seconds)
    assert counted == [0, 0, 3 * 2, 4 * 2, 5 * 2]


@pytest.mark.parametrize(("freed_per_step", "free"), [(0, 10), (3, 2)])
def test_memory_that_a_gpu_has_needed_only_to_tune_its_kernels_is_free(freed_per_step, free, monkeypatch):
    stats = {"reserved_bytes.all.freed": 8}
    answers = {"max_memory_reserved": 10, "memory_reserved": 2, "mem_get_info": (10, 12), "memory_stats": stats}
    for name, answer in answers.items():
        monkeypatch.setattr(torch.cuda, name, lambda device, answer=answer: answer)
    memory, device = _device.Memory(), torch.device("cuda")
    memory.note_steady([SimpleNamespace(device=device)])
    stats["reserved_bytes.all.freed"] += 4 * freed_per_step
    assert memory.free(device) == free


def steps_with_the_rule(batches, model=None, earlier_steps=0, is_forced=False, length=None):
    """The first and the last step in which the rule is on. There are none if it never is."""
    model = model or nn.Sequential(nn.Linear(48, 32), nn.Linear(32, 2))
    optimizer = torch.optim.SGD(model.parameters(), 1e-3)
    rule = Orthogonalizer(Weights({"": model}, [optimizer]), Group())
    rule.is_wanted, rule.is_forced, rule.earlier_steps, steps = True, is_forced, earlier_steps, []
    for step, rows in enumerate(batches, 1):
        model(rows).mean().backward()
        rule.before_step(optimizer, set(map(id, model.parameters())), length and length - step)
        optimizer.step()
        rule.after_step()
        steps += [step] * bool(rule.matrices)
    rule.close()
    return steps[:1] + steps[-1:]


def drawn(rows, steps=200):
    torch.manual_seed(0)
    table = torch.randn(rows, 48)
    return (table[torch.randint(rows, (32,))] for _ in range(steps))


def test_without_a_length_the_rule_lasts_for_some_passes_and_says_when_it_starts_and_stops(ample_time, capsys):
    assert steps_with_the_rule(drawn(50_000)) == [13, 200]
    err = capsys.readouterr().err
    assert re.fullmatch(r"note: .* are orthogonalized .* unless it sees its data more than twice.*\n", err)
    first, last = steps_with_the_rule(drawn(640))
    assert first == 13 and 45 <= last <= 100
    assert "no longer orthogonalized, because it goes through its rows" in capsys.readouterr().err
    assert steps_with_the_rule([torch.randn(300, 48)] * 50) == []
    assert "are not orthogonalized" in capsys.readouterr().err
    assert steps_with_the_rule(drawn(640), is_forced=True) == [7, 200]


def test_a_training_that_will_repeat_its_rows_never_begins_the_rule(ample_time):
    assert steps_with_the_rule(drawn(640), length=200) == []
    assert steps_with_the_rule(drawn(4000), length=200) == [13, 200]
    loader = DataLoader(torch.randn(50 * 8, 48), 8, shuffle=True)
    for epochs, expected in (2, [13, 100]), (3, []):
        assert steps_with_the_rule((rows for _ in range(epochs) for rows in loader), length=50 * epochs) == expected


def test_augmented_rows_are_not_fresh_and_evaluations_are_no_epochs(ample_time):
    loader = DataLoader(torch.randn(20 * 8, 48), 8, shuffle=True)
    augmented = (rows + torch.randn_like(rows) for _ in range(10) for rows in loader)
    assert 40 <= steps_with_the_rule(augmented)[1] <= 65
    assert steps_with_the_rule(rows for rows in drawn(50_000, 60) if list(loader)) == [13, 60]


@pytest.mark.parametrize("width", [32, 128])
@pytest.mark.parametrize(("letters", "is_fresh"), [(1_000_000, True), (5000, False)])
def test_overlapping_windows_of_a_short_text_are_not_fresh(letters, is_fresh, width, ample_time):
    torch.manual_seed(0)
    windows = torch.randint(60, (letters,)).unfold(0, width, 1)
    model = nn.Sequential(nn.Embedding(60, 32), nn.Linear(32, 32), nn.Linear(32, 2))
    batches = (windows[torch.randint(len(windows), (8,))] for _ in range(150))
    assert (steps_with_the_rule(batches, model) == [13, 150]) == is_fresh


def test_a_template_and_padding_do_not_make_fresh_rows_old(ample_time):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Embedding(60, 32), nn.Linear(32, 32), nn.Linear(32, 2))
    template, padding = torch.arange(50).expand(8, 50), torch.zeros(8, 150, dtype=torch.long)
    batches = (torch.cat([template, torch.randint(60, (8, 30)), padding], 1) for _ in range(70))
    assert steps_with_the_rule(batches, model) == [13, 70]


def test_rows_within_vmap_are_not_kept():
    model = nn.Linear(4, 2)
    rows = Freshness([model], 0)
    for _ in range(40):
        torch.vmap(model)(torch.randn(8, 4))
        rows.count_step()
    rows.close()
    assert not rows.is_seen() and not rows.are_too_few(None)


def test_a_script_that_goes_on_from_many_steps_watches_its_rows_first(ample_time):
    assert steps_with_the_rule(drawn(50_000), earlier_steps=400) == [101, 200]
    assert steps_with_the_rule(drawn(1500), earlier_steps=400) == []


def matrices_after_thawing(frozen_layers, rows):
    """The number of matrices that have the rule, in the step before the layers thaw and at the end."""
    model = nn.Sequential(nn.Linear(48, 32), nn.Linear(32, 32), nn.Linear(32, 2))
    model[:frozen_layers].requires_grad_(False)
    optimizer = torch.optim.SGD(model.parameters(), 1e-3)
    rule = Orthogonalizer(Weights({"": model}, [optimizer]), Group())
    rule.is_wanted = True
    counts = []
    for step, batch in enumerate(drawn(rows)):
        if step == 150:
            model.requires_grad_(True)
        model(batch).mean().backward()
        rule.before_step(optimizer, set(map(id, model.parameters())))
        optimizer.step()
        rule.after_step()
        if step % 10 == 0:
            rule.before_cut([])
        counts.append(len(rule.matrices or ()))
    rule.close()
    return counts[149], counts[-1]


@pytest.mark.parametrize("frozen_layers", [1, 2])
def test_layers_that_thaw_get_the_rule_if_the_rows_are_still_fresh(frozen_layers, ample_time, monkeypatch, capsys):
    monkeypatch.setenv("RUMORMILL_UNFREEZE", "1")
    assert matrices_after_thawing(frozen_layers, rows=50_000) == (2 - frozen_layers, 2)
    assert capsys.readouterr().err.count("are orthogonalized") == 1
    assert matrices_after_thawing(frozen_layers, rows=640) == (0, 0)


def test_rows_that_cannot_be_seen_leave_the_optimizer_alone(ample_time, capsys):
    model = nn.Sequential(OrderedDict(_orig_mod=nn.Sequential(nn.Linear(48, 32), nn.Linear(32, 2))))
    assert steps_with_the_rule(drawn(50_000, 20), model) == []
    assert "cannot tell how often the script repeats its data" in capsys.readouterr().err


# The inputs' scales differ a hundredfold, so SGD learns the small ones slowly.
SCRIPT = """
import os, sys, time, torch
if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(32, 32), torch.nn.Linear(32, 32))
torch.nn.init.eye_(model[1].weight)
wrapped = torch.nn.parallel.DistributedDataParallel(model) if "RANK" in os.environ else model
# A client of release 0.4.0 does not orthogonalize, and neither does this optimizer.
make = type("Other", (torch.optim.SGD,), {}) if sys.argv[1] in os.environ.get("PLAIN", "") else torch.optim.SGD
optimizer = make(model.parameters(), 0.02)
scales = torch.logspace(0, -1, 32)
for step in range(120):
    x = torch.randn(256, 32)
    loss = (wrapped(scales * x) - x).square().sum(1).mean()
    optimizer.zero_grad()
    loss.backward()
    time.sleep(0.03)
    optimizer.step()
print(f"last loss {loss:.3f}")
torch.save(model.state_dict(), f"{sys.argv[2]}/{os.environ.get('RANK', 0)}.pt")
"""


def last_loss(out):
    return float(re.search(r"last loss ([\d.]+)", out)[1])


def test_a_run_learns_more_also_beside_a_member_that_does_not(local):
    script = [written(SCRIPT), "{member}", "."]
    plain = local(script, "--local-steps 4 --no-orthogonalize", nodes=4)
    run = local(script, "--local-steps 4", nodes=4, PLAIN="3")
    assert "orthogonalize" not in plain.err and "left out" not in run.err and "warning" not in run.err
    assert last_loss(run.out) < 0.95 * last_loss(plain.out)


@pytest.mark.slow
def test_a_run_says_so_and_the_ranks_of_a_group_keep_equal_weights():
    torchrun = sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"
    line = "local --no-page --local-steps 4 --nodes 1 --max-steps 500"
    out, err = end(start(line, *torchrun, written(SCRIPT), "0", "."))
    assert "unless it sees its data more than twice" in err
    assert are_equal(torch.load("0.pt"), torch.load("1.pt"))
    # Plain SGD ends at about 9.6.
    usually(last_loss(out) < 9)
