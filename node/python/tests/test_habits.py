"""Each habit of real scripts gives a model at least as good as alone, or the user is told why not."""

import functools
import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import habits
import pytest
import torch
from commands import LOOP, LOOP_FILE, NODE, are_equal, end, start, written
from played import WeightsTooLarge
from rates import usually
from safetensors.torch import load_file

HABITS = [sys.executable, habits.__file__]
FIVE_STEPS = "--local-steps 5"


def script_of(habit):
    return [habits.__file__, habit, "{member}", os.getcwd()]


def loop_with(*statements):
    return [LOOP_FILE, "saved.pt", *statements]


def accuracy(state):
    model = habits.make_model()
    model.load_state_dict(state)
    return habits.accuracy(model)


def saved():
    return [torch.load(f"{member}.pt") for member in range(2)]


@functools.cache
def alone(habit):
    return [habits.accuracy(habits.train(habit, member)) for member in range(2)]


@pytest.mark.parametrize("habit", ["slow", "scaler", "range_test", "thaw"])
def test_scripts_end_with_the_exported_model_without_a_flag(local, habit):
    run = local(script_of(habit))
    assert all(are_equal(own, load_file("out/model.safetensors")) for own in saved())
    assert accuracy(saved()[0]) > max(alone(habit))
    assert run.all_agree and "warning" not in run.err


@pytest.mark.parametrize("flags", ["", "--max-steps 360"])
def test_the_classes_of_a_short_script_stay_in_the_model(local, flags):
    local(script_of("unequal_epochs"), flags)
    assert are_equal(*saved()) and accuracy(saved()[0]) > 0.75 > 0.55 > max(alone("unequal_epochs"))


@pytest.mark.slow
def test_friends_with_scripts_of_different_lengths_end_together():
    script = [*HABITS, "unequal_epochs"]
    maker = start(f"share {NODE} --data-dir a", *script, "1", ".")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        errs = [end(start(join, *script, "0", "."))[1], end(maker)[1]]
    finally:
        maker.kill()
    assert "your script has about 120 steps, and the longest one 360" in errs[1]
    assert all(err.splitlines()[-1] == "your script has ended with the run's last model" for err in errs)
    assert are_equal(*saved())
    usually(accuracy(saved()[0]) > 0.7)


def test_the_best_checkpoint_is_an_agreed_model(local):
    run = local(script_of("best"), FIVE_STEPS)
    assert min(map(accuracy, saved())) > 0.75 > 0.55 > max(alone("best"))
    assert "weights that it has loaded" in run.last_line


def test_a_friends_average_does_not_keep_its_discarded_first_weights(local):
    run = local(script_of("average"))
    first, second = (torch.cat([value.flatten() for value in own.values()]) for own in saved())
    assert torch.cosine_similarity(first, second, 0) > 0.99 and "looks at the model in nearly every step" in run.err
    assert min(map(accuracy, saved())) > min(alone("average")) and run.seeds_differ


def test_a_script_that_looks_in_each_step_takes_its_gradients_at_its_own_weights(local):
    # Steps are slow, as on a GPU, so that there would be time to show the agreed model.
    look = "import time; time.sleep(0.05); own = model[0].weight.clone(); model.state_dict()"
    check = "assert step < 10 or torch.equal(own, model[0].weight), step"
    err = local(loop_with(look, check), FIVE_STEPS, STEPS="60").err
    assert "looks at the model in nearly every step" in err


def test_a_run_that_diverges_returns_with_a_lower_learning_rate(local):
    run = local(script_of("unstable"), FIVE_STEPS)
    assert run.rollbacks > 0
    # Alone or without the watch, the script ends at chance.
    assert are_equal(*saved()) and accuracy(saved()[0]) > 0.9 > 0.25 > max(alone("unstable"))
    # Whether the diverging weights also outgrow the run is a matter of chance.
    with suppress(WeightsTooLarge):
        local(script_of("unstable"), FIVE_STEPS, RUMORMILL_WATCH="0")
    assert accuracy(saved()[0]) < 0.5


def test_a_run_goes_on_after_rounds_that_its_first_member_cannot_send(local):
    # The loss must suffer. A large weight that does no harm is one that the model may need.
    spoil = "if not {member} and 40 < step < 70: model[5].weight.data += 1000 * torch.randn(2, 64)"
    run = local(loop_with(spoil), FIVE_STEPS, STEPS="200")
    assert "so its round is not sent (4 so far)" in run.err and float(run.out) > 0.9


def test_a_run_returns_if_no_member_can_send_its_round(local):
    spoil = "if 60 < step < 90: model[5].weight.data += 1000 * torch.randn(2, 64)"
    assert local(loop_with(spoil), FIVE_STEPS, STEPS="200").rollbacks > 0


def test_a_run_that_stays_ruined_exits_with_6(local):
    # A huge learning rate would not do: it ends at the loss of guessing, which is about as high as the guard's limit.
    spoil = "optimizer.param_groups[0]['maximize'] = step > 60"
    run = local(loop_with(spoil), FIVE_STEPS, STEPS="400", is_ruined=True)
    assert run.rollbacks == 4


def test_one_member_whose_loss_diverges_rolls_nothing_back(local):
    lie = "__import__('rumormill').member().log(1e6 if {member} and step > 40 else loss)"
    assert local(loop_with(lie), FIVE_STEPS).rollbacks == 0


def test_a_held_out_loss_is_watched(local):
    log = "step % 20 == 0 and __import__('rumormill').member().log(held_out=50 if step == 60 else 1)"
    assert local(loop_with(log), FIVE_STEPS).rollbacks > 0


def test_undone_steps_are_reported(local):
    err = local(script_of("plain"), "--max-steps 100").err
    assert "the run has ended after 100 steps" in err and "200 steps of your script came after the run's end" in err


def test_parameters_that_thaw_unforeseen_get_a_new_run(local):
    assert local(script_of("thaw"), RUMORMILL_UNFREEZE="0").runs == 2
    assert all(are_equal(own, load_file("out/model.safetensors")) for own in saved())


def test_a_fixed_seed_gives_the_same_split_and_other_minibatches(local):
    source = f"""
import sys, torch
from torch.utils.data import DataLoader, random_split
torch.manual_seed(0)
model, (rows, held) = torch.nn.Linear(1, 80), random_split(range(100), [80, 20])
optimizer, seen = torch.optim.SGD(model.parameters(), 0.1), []
for x in DataLoader(rows, 8, True, generator=torch.Generator().manual_seed(1)):
    seen += x.tolist()
    model(x[:, None] / 100).square().mean().backward()
    optimizer.step()
torch.save(seen, {os.getcwd()!r} + f"/{{sys.argv[1]}}.pt")
"""
    run = local([written(source), "{member}"])
    first, second = saved()
    assert first[:8] != second[:8] and sorted(first) == sorted(second) and not run.seeds_differ


@pytest.mark.parametrize("line", ["export PYTHONPATH=.; exec python3", "PATH=$OLD:$PATH; PYTHONPATH=. python3"])
@pytest.mark.slow
def test_a_shell_script_may_replace_the_path_of_python(line):
    Path("train.sh").write_text(f"{line} {LOOP[1]} saved.pt\n")
    folder = str(Path(sys.executable).parent)
    variables = {"OLD": folder, "PATH": f"{folder}:{os.environ['PATH']}", "STEPS": "20"}
    _, err = end(start("local --no-page --nodes 1", "bash", "train.sh", **variables))
    assert err.splitlines()[-1] == "your script has ended with the run's last model"


@pytest.mark.parametrize("is_made", [True, False])
@pytest.mark.slow
def test_only_the_first_member_may_change_the_environment_of_uv_if_there_is_one(is_made):
    Path("pyproject.toml").touch()
    if is_made:
        Path(".venv").mkdir()
    note = f"open({os.getcwd()!r} + '/{{member}}', 'w').write(os.environ.get('UV_NO_SYNC', ''))"
    end(start("local --no-page", *LOOP, "saved.pt", note, STEPS="2"))
    assert [Path(name).read_text() for name in "01"] == ["", "1" * is_made]


REFUSED = {
    "without `step` of a torch.optim.Optimizer": "for value in model.parameters(): value.data -= 0.1 * value.grad",
    "keeps a second copy of the weights": "type('ScheduleFree', (torch.optim.SGD,), {})(model.parameters()).step()",
}


@pytest.mark.parametrize("reason", REFUSED)
def test_what_cannot_work_is_refused_at_once(refusal, reason):
    loop = f"while True:\n model(torch.ones(100)).backward()\n {REFUSED[reason]}"
    source = f"import torch\nmodel = torch.nn.Linear(100, 1)\n{loop}"
    assert reason in refusal([written(source)])


def test_steps_by_hand_are_refused_also_without_backward(refusal):
    source = """import torch
model = torch.nn.Linear(100, 1, bias=False)
while True:
    model.weight.data -= torch.autograd.grad(model(torch.ones(100)), model.weight)[0]
"""
    assert "without `step`" in refusal([written(source)])


def test_an_old_python_is_refused_before_it_trains():
    hooks = Path(__file__).parents[1] / "src/rumormill/_hook_optimizers.py"
    source = f"import runpy, sys\nhook = runpy.run_path({str(hooks)!r})['hook_optimizers']\n"
    ended = subprocess.run([sys.executable, "-c", source + "sys.version_info = (3, 9); hook(sys)"], capture_output=True)
    assert ended.returncode == 1 and b"Python 3.10 or newer" in ended.stderr


GROUPS = {
    "ZeRO-1": """
from torch.distributed.optim import ZeroRedundancyOptimizer
wrapped = torch.nn.parallel.DistributedDataParallel(model)
optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.AdamW, lr=0.005)
""",
    "FSDP2": """
from torch.distributed.fsdp import fully_shard
wrapped = fully_shard(model, mesh=torch.distributed.init_device_mesh("cpu", (2,)))
optimizer = torch.optim.AdamW(model.parameters(), 0.005)
""",
}


@pytest.mark.frameworks
@pytest.mark.parametrize("kind", GROUPS)
def test_a_sharded_group_is_one_member(kind):
    Path("ranks.py").write_text(f"""
import sys, torch
sys.path.append({str(Path(__file__).parent)!r})
from habits import *
torch.distributed.init_process_group("gloo")
torch.manual_seed(0)
model, rank = make_model(), torch.distributed.get_rank()
{GROUPS[kind]}
torch.manual_seed(rank)
for step in range(120):
    take_step(wrapped, optimizer, *draw(16))
    wrapped.train(step % 50 > 0)
state = {{name: getattr(value, "full_tensor", value.clone)() for name, value in model.state_dict().items()}}
torch.save(state, f"{{rank}}.pt")
""")
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2", "ranks.py"]
    end(start("local --no-page --nodes 1 --local-steps 1 --group 1 --export out", *torchrun))
    torch.manual_seed(0)
    first, exported = habits.make_model().state_dict(), load_file("out/model.safetensors")
    assert all(are_equal(own, exported) for own in saved()) and accuracy(exported) > 0.85
    assert all((exported[name] - value).abs().max() > 0.01 for name, value in first.items())


@pytest.mark.frameworks
def test_a_group_waits_for_a_friend_longer_than_its_own_timeout():
    Path("ranks.py").write_text(f"""
import datetime, sys, torch
sys.path.append({str(Path(__file__).parent)!r})
from habits import *
torch.distributed.init_process_group("gloo")
torch.distributed.barrier()
torch.distributed.distributed_c10d._set_pg_timeout(datetime.timedelta(seconds=4))
model = make_model()
fit(torch.nn.parallel.DistributedDataParallel(model), 60)
torch.save(model.state_dict(), "0.pt")
""")
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2", "ranks.py"]
    maker = start(f"share {NODE} --data-dir a", *torchrun)
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        # The group's own timeout must pass by the clock.
        time.sleep(6)
        end(start(join, *HABITS, "plain", "1", "."))
        end(maker)
    finally:
        maker.kill()
    assert accuracy(saved()[0]) > 0.5


def test_a_model_on_another_device_is_read_only_in_a_few_steps(local):
    script = [str(Path(__file__).with_name("card.py")), os.path.abspath("{member}.pt")]
    out = local(script, "--local-steps 20").out
    model = torch.nn.Sequential(torch.nn.BatchNorm1d(8), *habits.make_model()).eval()
    model.load_state_dict(load_file("out/model.safetensors"))
    assert all(are_equal(own, model.state_dict()) for own in saved())
    assert habits.accuracy(model) > 0.8 and int(out) < 25
