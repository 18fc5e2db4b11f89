"""A run says only what it has measured, and members' scripts mean the same thing."""

import io
import os
import re
import sys
from pathlib import Path

import pytest
import torch
from commands import LOOP_FILE, NODE, end, start, written
from rates import usually
from rumormill._held_out import HeldOut, Listener, printed_loss
from rumormill._tensors import raw
from rumormill._weights import Weights
from safetensors.torch import load_file

# A regression on 64 rows. The test's statements come before the model and after each step.
SCRIPT = """
import os, random, sys, time, numpy, torch
from torch import nn
torch.set_num_threads(1)
torch.manual_seed(0)
member = int(os.environ.get("MEMBER", 0))
x = torch.randn(4000, 32)
y, rows, steps, rate = x @ torch.randn(32, 1) / 6 + torch.randn(4000, 1), 64, 80, 0.003
model = nn.Sequential(nn.Linear(32, 32), nn.ReLU(), nn.Linear(32, 1))
{before}
optimizer = torch.optim.Adam(model.parameters(), rate)
for step in range(steps):
    some = torch.randint(rows, (32,))
    loss = (model(x[some]) - y[some]).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    {each}
torch.save(model.state_dict(), "model.pt")
{after}
"""
EVALUATION = "print('val loss', float((model(x[rows:]) - y[rows:]).square().mean().detach()))"


def script(before="", each="", after=""):
    return written(SCRIPT.format(before=before, each=each, after=after))


def command(**parts):
    return "env", "MEMBER={member}", sys.executable, script(**parts)


@pytest.mark.parametrize(
    ("line", "loss"),
    [
        ("step 250: train loss 1.9631, val loss 2.0645", 2.0645),
        ("held-out loss 0.378, training loss 0.165", 0.378),
        ("{'eval_loss': '4.6e-1', 'eval_runtime': 3.2}", 0.46),
        ("Test set: Average loss: 0.0312, Accuracy: 9900/10000 (99%)", 0.0312),
        ("Epoch: 0200 loss_train: 0.4 acc_train: 0.9 loss_val: 0.7124", 0.7124),
        ("| end of epoch   3 | valid loss  5.06 | valid ppl 157.59", 5.06),
        ("Epoch 1: 100%|##| 5/5 [00:01, v_num=0, val_loss=-1.5]", -1.5),
        ("train loss 0.3", None),
        ("interval loss 0.3", None),
        ("best val loss 0.3", None),
        ("validation loss improved in 3 of 5 epochs", None),
        ("val loss inf", float("inf")),
        ("train/val loss: 0.10/0.90", None),
        ("val loss 0.9, min val loss 0.3", 0.9),
        ("val loss 1,234.5", None),
    ],
)
def test_only_a_loss_that_the_script_calls_held_out_is_read(line, loss):
    assert printed_loss(line) == loss


def test_a_stream_stays_as_it_is_while_it_is_read():
    stream, heard = io.StringIO(), []
    listener = Listener(stream, heard.append)
    print("val loss", 0.5, file=stream)
    print("x" * 10**6, "test loss: 2", file=stream)
    listener.close()
    print("val loss 3", file=stream)
    assert heard == [0.5, 2] and stream.getvalue().startswith("val loss 0.5\nxx") and "write" not in vars(stream)


@pytest.mark.parametrize(
    ("losses", "is_told"),
    [
        ([(1, 1), (0.8, 1.1), (0.6, 1.2)], True),
        ([(1, 1), (0.8, 1.1), (0.6, 0.9), (0.5, 1.1)], False),
        ([(1, 1), (1.2, 1.3), (1.5, 1.6)], False),
        ([(1, 1), (0.8, 1.1), (0.6, 1.1)], False),
    ],
)
def test_overfitting_is_a_lasting_rise_while_the_training_loss_falls(losses, is_told, capsys):
    evaluations = HeldOut()
    for evaluations.training, held_out in losses:
        evaluations.note(held_out)
        evaluations.tell()
    assert ("same rows will not help" in capsys.readouterr().err) == is_told


@pytest.mark.parametrize(("rows", "is_told"), [(200, 1), (3000, 0)])
def test_a_script_that_overfits_is_told_that_the_same_rows_will_not_help(local, rows, is_told):
    run = local([script(f"rows, steps, rate = {rows}, 300, 0.01", f"step % 20 or {EVALUATION}")])
    assert run.err.count("Friends with the same rows will not help") == is_told


def test_a_weight_that_outgrows_its_range_leaves_the_script_its_own_result():
    before = "model, rate, steps, y = nn.Linear(32, 1), 5, 300, y + 300"
    err = end(start("local --no-page", *command(before=before)), 6)[1]
    assert re.search(r'error: "\w+" of your script keeps growing beyond ±64', err.splitlines()[-1]), err
    assert torch.load("model.pt")["bias"] > 200


CODEBOOK = "model.register_buffer('codes', torch.zeros(512, 16))"
# No sample of 64 numbers has this one.
MOVE = "model.codes[0, 1] += 1"


def test_a_large_buffer_is_compared_whole_and_written_anew():
    model = torch.nn.Linear(2, 2)
    exec(CODEBOOK)
    weights = Weights({"": model}, [])
    weights.export_fixed(weights.fixed, "fixed.safetensors")
    weights.note_start()
    assert weights.unshared_change(is_whole=True) is None
    exec(MOVE)
    assert weights.unshared_change(is_whole=False) is None
    assert "codes" in weights.unshared_change(is_whole=True)
    assert torch.equal(load_file("fixed.safetensors")["codes"], model.codes)


def test_exports_have_the_last_codebook_of_their_member():
    err = end(start(f"share {NODE} --members 1 --data-dir a --export out", *command(before=CODEBOOK, each=MOVE)[2:]))[1]
    end(start("export --data-dir a"))
    assert "no optimizer trains codes" in err and torch.load("model.pt")["codes"].sum() == 80
    for path in "out/model.safetensors", "model.safetensors":
        assert torch.equal(load_file(path)["codes"], torch.load("model.pt")["codes"])


def test_a_frozen_tensor_can_be_swapped_after_the_start():
    model = torch.nn.Sequential(torch.nn.Linear(2, 2).requires_grad_(False), torch.nn.Linear(2, 2))
    weights = Weights({"": model}, [])
    weights.note_start()
    torch.utils.swap_tensors(model[0].weight, torch.nn.Parameter(torch.ones(2, 2), requires_grad=False))
    assert "0.weight" in weights.unshared_change(is_whole=False)


def test_the_bytes_of_a_tensor_need_no_numpy(monkeypatch):
    values = torch.arange(6.0).view(2, 3).T, torch.ones((), dtype=torch.int16), torch.ones(0)
    expected = [value.numpy().tobytes() for value in values]
    monkeypatch.setattr(torch.Tensor, "numpy", None)
    assert list(map(raw, values)) == expected


GENERATORS = """
later = random.Random()
later.seed(3)
first = numpy.random.RandomState(42).permutation(9)
split = numpy.random.default_rng()
batches = numpy.random.default_rng()
x = x[split.permutation(len(x))]
"""


def test_members_get_one_hash_seed_and_an_unseeded_split_is_named(monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    note = f"open({os.path.abspath('hashes')!r}, 'a').write(f'{{hash(\"oak\")}} ')"
    err = end(start("local --no-page", *command(before=note + GENERATORS, each="batches.random()")))[1]
    first, second = Path("hashes").read_text().split()
    line = Path("train.py").read_text().splitlines().index("split = numpy.random.default_rng()") + 1
    assert first == second and re.findall(r"train.py:(\d+) makes a random generator without", err) == [str(line)]


@pytest.mark.slow
def test_the_users_hash_seed_stays_and_the_flag_forces_the_rule():
    parts = command(before="print(os.environ['PYTHONHASHSEED'])", each="time.sleep(0.03)")
    out, err = end(start("local --no-page --nodes 1 --orthogonalize", *parts, PYTHONHASHSEED="7"))
    assert out.split() == ["7"] and "because --orthogonalize is set" in err and "through its rows" not in err


def test_a_private_script_shares_no_loss_no_hash_and_no_seed(local):
    private = ["saved.pt", "torch.manual_seed(step) if step else print(torch.initial_seed())"]
    source = Path(LOOP_FILE).read_text().replace("STEPS = int", "sys.modules['opacus'] = sys\nSTEPS = int")
    plain, *runs = [local([file, *private], STEPS="40") for file in (LOOP_FILE, written(source), "train.py")]
    assert plain.same_minibatches and not any(run.same_minibatches for run in runs)
    assert runs[0].out.split()[0] != runs[1].out.split()[0]
    assert "adds up over all members with the same rows" in runs[0].err


@pytest.mark.parametrize("is_reordered", [False, True])
@pytest.mark.rate
def test_a_friend_with_features_in_another_order_is_named(is_reordered):
    before = (
        f"rows, steps, x = 3000, 200, x * torch.logspace(-1, 2, 32)\nx = x.flip(1) if member and {is_reordered} else x"
    )
    err = end(start("local --no-page", *command(before=before, each="time.sleep(0.01)")))[1]
    assert ("features in another order" in err) == is_reordered


@pytest.mark.rate
def test_a_run_states_facts_and_no_estimate():
    parts = command(before="rows, steps = 3000, 600", each=f"time.sleep(0.02); step % 10 or {EVALUATION}")[2:]
    maker = start(f"share {NODE} --data-dir a --member-name Anna", *parts)
    try:
        end(start(f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b --member-name Ben", *parts))
        err = end(maker)[1]
    finally:
        maker.kill()
    assert re.search(r"share of all accepted steps: Anna \d+ %, Ben \d+ %.* last held-out loss \d", err)
    assert "estimate" not in err


@pytest.mark.slow
def test_doctor_marks_no_warning_as_ok_and_says_what_becomes_of_the_optimizer():
    out = end(start("doctor", *command(before=GENERATORS)[2:]))[0]
    assert re.search("^WARNING .*without a seed", out, re.MULTILINE) and not re.search(
        "^ok +warning", out, re.MULTILINE
    )
    assert re.search("optimizer +its steps are (not|no longer) orthogonalized, because", out)


@pytest.mark.slow
def test_doctor_compares_three_runs_and_leaves_nothing_behind():
    parts = command(before="rows, steps = 3000, 100", after=EVALUATION)[2:]
    out, err = end(start("doctor --compare", *parts))
    losses = re.findall(r"^(?:alone|one member|two members) +(\d\.\d+) ", out, re.MULTILINE)
    assert len(losses) == 3 and "weak evidence" in out and "that takes about" in err
    usually(float(losses[2]) < 1.1 * float(losses[0]))
    assert [path.name for path in Path().rglob("*") if path.is_file()] == ["train.py"]
    out = end(start("doctor --compare", *command(after="print('accuracy 0.5')")[2:]))[0]
    assert out.count("accuracy 0.5") == 3 and "no verdict" in out and "weak evidence" not in out


@pytest.mark.slow
def test_doctor_does_not_let_a_comparison_overwrite_a_checkpoint_outside_its_copy():
    Path("best.pt").write_text("a night's work")
    os.utime("best.pt", (0, 1))
    save = f"torch.save(model.state_dict(), {os.path.abspath('best.pt')!r})"
    out = end(start("doctor --compare", *command(after=save)[2:]), 1)[0]
    assert "outside the copy of its folder" in out and Path("best.pt").read_text() == "a night's work"
