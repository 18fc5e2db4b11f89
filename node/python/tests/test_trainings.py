"""The weights belong to the script: what it writes stays, and each of its trainings gets a run."""

import os
import random
import sys
import time
from pathlib import Path

import habits
import numpy
import pytest
import rumormill
import torch
from commands import LOOP, NODE, are_equal, end, start, written
from played import ALL_AGREE
from rumormill._group import Group
from rumormill._watch import Seeds
from safetensors.torch import load_file
from test_habits import FIVE_STEPS, HABITS, accuracy, alone, loop_with, saved, script_of
from test_together import ALONE


def friends(habit, creator=(), friend=(), flags=""):
    """Returns the lines of both."""
    maker = start(f"share {NODE} --data-dir a {flags}", *creator, *HABITS, habit, "0", ".")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        joined = end(start(join, *friend, *HABITS, habit, "1", "."))[1]
        return end(maker)[1], joined
    finally:
        maker.kill()


def test_an_average_that_is_swapped_in_is_saved_and_training_goes_on_from_the_live_weights(local):
    local(script_of("swapped_average"))
    assert min(map(accuracy, saved())) > max(alone("swapped_average"))


@pytest.mark.parametrize("is_shown", [False, True])
def test_weights_that_a_script_prunes_stay_zero(node, is_shown):
    model = habits.make_model()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    with rumormill.together(model, local_steps=50, **ALONE):
        for _ in range(20):
            habits.take_step(model, optimizer, *habits.draw(16))
        own = model[2].weight.clone()
        model.train(not is_shown)
        model[2].weight.data[:24] = 0
        assert not model.state_dict()["2.weight"][:24].any()
        model.zero_grad()
        optimizer.step()
        assert not model[2].weight[:24].any() and torch.equal(model[2].weight[24:], own[24:])


@pytest.mark.parametrize(("habit", "runs"), [("prune", 1), ("lottery_ticket", 2)])
def test_the_steps_of_others_do_not_fill_a_pruned_matrix(local, habit, runs):
    assert local(script_of(habit)).runs == runs
    assert all(0.5 <= (own["2.weight"] == 0).float().mean() < 0.55 for own in saved())
    assert min(map(accuracy, saved())) > min(alone(habit))


def test_zeros_with_which_a_model_begins_get_the_steps_of_others(local):
    source = """import sys, torch
model, own = torch.nn.Linear(64, 2), torch.arange(64) % 2 == int(sys.argv[1])
torch.nn.init.zeros_(model.weight)
optimizer = torch.optim.SGD(model.parameters(), 0.02)
for step in range(300):
    x = torch.randn(16, 64) * own
    optimizer.zero_grad()
    (model(x) - x.sum(1, keepdim=True)).square().mean().backward()
    optimizer.step()
assert model.weight.min() > 0.5
"""
    assert local([written(source), "{member}"]).all_agree


def test_a_script_with_lbfgs_is_told_that_it_may_do_better_alone(node, capsys):
    model = habits.make_model()
    optimizer = torch.optim.LBFGS(model.parameters())
    with rumormill.together(model, **ALONE):
        for _ in range(3):
            optimizer.step(lambda: torch.zeros(()))
    assert capsys.readouterr().err.count("may do better alone") == 1


def test_weights_that_a_script_loads_last_outlast_the_block(node):
    model, best = habits.make_model(), habits.make_model().state_dict()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    with rumormill.together(model, **ALONE) as run:
        while run.step != 30:
            habits.take_step(model, optimizer, *habits.draw(16))
        model.load_state_dict(best)
    assert are_equal(model.state_dict(), best) and not are_equal(load_file("out/model.safetensors"), best)


@pytest.mark.parametrize(("habit", "runs"), [("folds", 3), ("new_head", 2), ("search", 4), ("long_search", 9)])
def test_each_training_gets_a_run_and_the_export_is_the_last_one(local, habit, runs):
    run = local(script_of(habit))
    assert run.runs == runs and run.all_agree and "warning" not in run.err
    assert all(are_equal(own, load_file("out/model.safetensors")) for own in saved())


@pytest.mark.parametrize(("habit", "flags"), [("folds", ""), ("search", "--admission invited --members 2")])
@pytest.mark.rate
def test_friends_go_from_run_to_run_with_one_ticket(habit, flags):
    for err in friends(habit, flags=flags):
        assert err.count("the run is at") == 1 and "trains alone" not in err
    end(start("export --data-dir b"))
    assert are_equal(saved()[1], load_file("model.safetensors")) and not Path("b/continued/continued").exists()
    end(start("verify a"))


@pytest.mark.slow
def test_a_friend_whose_ticket_is_withdrawn_stays_for_the_later_trainings():
    maker = start(f"share {NODE} --data-dir a", *HABITS, "folds", "0", ".")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        friend = start(join, *HABITS, "folds", "1", ".")
        while not Path("run.start").exists():
            assert friend.poll() is None, friend.stderr.read()
            time.sleep(0.01)
        end(start("withdraw --data-dir a"))
        said = end(friend)[1]
        end(maker)
    finally:
        maker.kill()
    assert said.count("joins the creator's next run") == 2 and "trains alone" not in said


def test_members_whose_models_differ_train_alone_and_meet_again(local):
    run = local(script_of("unseeded_search"))
    assert run.runs == 2 and run.all_agree


@pytest.mark.parametrize(
    ("habit", "says"),
    [("unseeded_search", "each script has its training 2 alone"), ("reload", "not all of them have begun it")],
)
@pytest.mark.slow
def test_the_command_says_why_a_training_gets_no_run(habit, says):
    assert says in end(start("local --no-page", sys.executable, *script_of(habit)))[1]


@pytest.mark.rate
def test_friends_whose_models_differ_train_alone_and_meet_again():
    creator, friend = friends("unseeded_search")
    assert "begins with 1 of the 2 members" in creator and "training 2 of your script trains alone" in friend
    assert "training 3 of your script joins" in friend and creator.count("begins with 1 of") == 1


def test_a_reset_at_one_member_stays_and_does_not_reach_the_other(local):
    run = local(script_of("reload"))
    assert run.runs == 1 and "but not all others have" in run.last_line
    assert accuracy(saved()[0]) > alone("plain")[0] > accuracy(saved()[1]) + 0.02


@pytest.mark.slow
def test_a_script_does_not_join_the_run_of_a_later_training():
    command, script = f"share {NODE} --members 1 --data-dir a", [*HABITS, "new_head", "0", "."]
    end(start(command, *script))
    err = end(start(command, *script))[1]
    assert "training 1 of your script trains alone" in err and "RUMORMILL_TRAINING=2" in err
    assert "alone" not in end(start(command, *HABITS, "plain", "0", ".", RUMORMILL_TRAINING="2"))[1]
    assert "must be a number" in end(start(command, *script, RUMORMILL_TRAINING="x"), 2)[1]


def test_a_model_that_is_trained_within_the_loop_leaves_the_run_alone(local):
    run = local(script_of("probed"))
    assert run.runs == 1 and run.last_line == f"{ALL_AGREE}; it has also trained another model alone"


def fold_by_data(model, optimizer):
    for _ in range(2):
        for value in model.parameters():
            value.data.normal_(0, 0.2)
        for _ in range(30):
            habits.take_step(model, optimizer, *habits.draw(16))


def clamp_and_reset(model, optimizer):
    for _ in range(2):
        model.apply(lambda layer: getattr(layer, "reset_parameters", int)())
        for _ in range(30):
            habits.take_step(model, optimizer, *habits.draw(16))
            with torch.no_grad():
                for value in model.parameters():
                    value.clamp_(-0.1, 0.1)


def decay_and_reset_by_data(model, optimizer):
    for _ in range(2):
        for value in model.parameters():
            value.data.normal_(0, 0.2)
        for _ in range(30):
            habits.take_step(model, optimizer, *habits.draw(16))
            for value in model.parameters():
                value.data.mul_(0.999)


def optimizer_per_epoch(model, _):
    for _ in range(3):
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        for _ in range(30):
            habits.take_step(model, optimizer, *habits.draw(16))
        model.load_state_dict(dict(model.named_parameters()))


def outside_parameter(model, _):
    optimizer = torch.optim.SGD([*model.parameters(), torch.ones(1, requires_grad=True)], 0.1)
    for _ in range(30):
        habits.take_step(model, optimizer, *habits.draw(16))


def two_within_one(model, _):
    class Both(torch.optim.SGD):
        def step(self):
            for own in inner:
                own.step()

    inner = [torch.optim.SGD(own.parameters(), 0.1) for own in (model[:3], model[3:])]
    optimizer = Both(model.parameters())
    for _ in range(30):
        habits.take_step(model, optimizer, *habits.draw(16))


@pytest.mark.parametrize(
    ("script", "trainings"),
    [
        (fold_by_data, 2),
        (clamp_and_reset, 2),
        (decay_and_reset_by_data, 2),
        (optimizer_per_epoch, 1),
        (outside_parameter, 1),
        (two_within_one, 1),
    ],
)
def test_only_a_reset_ends_the_training_of_one_model(script, trainings, capsys):
    model = habits.make_model()
    with rumormill.together(model, **ALONE):
        script(model, torch.optim.SGD(model.parameters(), 0.1))
    assert capsys.readouterr().err.count("gets a new run") == trainings - 1


def test_a_generator_stays_in_the_run_when_its_critic_comes(local):
    source = """import torch
def step(model, optimizer):
    optimizer.zero_grad(), model(torch.randn(4, 100)).square().mean().backward(), optimizer.step()
maker = torch.nn.Linear(100, 100)
makers = torch.optim.Adam(maker.parameters())
for _ in range(30):
    step(maker, makers)
critic = torch.nn.Linear(100, 1)
critics = torch.optim.Adam(critic.parameters())
for _ in range(30):
    step(critic, critics), step(maker, makers)
"""
    assert local([written(source)]).all_agree
    assert {"maker.weight", "critic.weight"} < load_file("out/model.safetensors").keys()


def test_the_last_steps_of_a_model_that_a_function_drops_are_sent(local):
    source = """import itertools, torch
def main():
    model = torch.nn.Linear(100, 1, bias=False)
    optimizer = torch.optim.SGD(torch.nn.init.zeros_(model.weight) is None or model.parameters(), 0.01)
    for _ in itertools.repeat(0, 30):
        model.weight.grad = -torch.ones(1, 100)
        optimizer.step()
main()
"""
    local([written(source)], "--local-steps 100 --group 1", nodes=1)
    assert load_file("out/model.safetensors")["weight"].mean() == pytest.approx(0.3, rel=0.1)


def test_a_block_has_a_run_for_each_training():
    model = habits.make_model()
    with rumormill.together(model, **ALONE) as run:
        habits.new_head(model, 0)
    assert run.step == habits.STEPS and are_equal(model.state_dict(), load_file("out/model.safetensors"))


def test_members_learn_within_a_block(local):
    source = f"""import sys; sys.path.append({str(Path(__file__).parent)!r})
import habits, rumormill
with rumormill.together(model := habits.make_model()):
    habits.fit(model, member=int(sys.argv[1]))
print(habits.accuracy(model))
"""
    # Each member has half of the classes.
    assert float(local([written(source), "{member}"]).out) > 0.75


def test_a_started_script_may_have_several_blocks(local):
    source = f"""import sys; sys.path.append({str(Path(__file__).parent)!r})
import contextlib, habits, rumormill
for divisor in range(2):
    with contextlib.suppress(ZeroDivisionError), rumormill.together(model := habits.make_model()):
        habits.fit(model, 40), 1 / divisor
    habits.fit(habits.make_model(), 5)
"""
    run = local([written(source)])
    assert run.runs == 2 and run.all_agree


@pytest.mark.parametrize("loop", ["for _ in range(50)", "while len(steps) - 50"])
def test_a_model_that_the_script_drops_is_freed(local, loop):
    source = f"""import sys; sys.path.append({str(Path(__file__).parent)!r})
import gc, habits, torch, weakref
model, steps = torch.nn.Sequential(torch.nn.BatchNorm1d(8), habits.make_model()), []
model[1][0].requires_grad_(False)
optimizer = torch.optim.AdamW(model.parameters())
{loop}:
    steps.append(habits.take_step(model, optimizer, *habits.draw(16)))
held = [weakref.ref(own) for own in (optimizer, *model.modules(), *model.state_dict(keep_vars=True).values())]
del model, optimizer
gc.collect()
print(sum(own() is not None for own in held))
"""
    assert local([written(source)]).out == "0\n"


def test_the_last_line_compares_the_weights_themselves(local):
    change = "if step == 119 and {member}: model[0].bias.data[3] += 1e-3"
    assert "but not all others have" in local(loop_with(change)).last_line


def test_members_whose_classes_have_other_numbers_are_told(local):
    assert "far higher with the agreed model" in local(script_of("own_numbers")).err


@pytest.mark.slow
def test_all_members_are_told_of_other_seeds():
    assert all("their seeds differ" in err for err in friends("plain"))


def test_the_guard_sees_the_loss_of_a_closure(local):
    assert local(script_of("closure"), FIVE_STEPS).rollbacks > 0
    assert accuracy(saved()[0]) > 0.8 > max(alone("closure"))


def test_a_loss_that_rises_by_design_costs_no_learning_rate(local):
    run = local(script_of("curriculum"), FIVE_STEPS)
    assert "its task has changed" in run.err and run.rollbacks <= 1
    assert accuracy(saved()[0]) > max(alone("curriculum"))


@pytest.mark.slow
def test_only_the_first_member_writes_beside_the_project():
    for folder in "out", "project":
        os.mkdir(folder)
    for name in "log.txt", "a", "b":
        Path("out", name).write_text("old ")
    os.chdir("project")
    write = "print(open('../out/log.txt').read(), {member}, file=open('../out/log.txt', 'a'))"
    second = ["if {member}: open(os.path.realpath('../out/b'), 'w'); os.rename('../out/a', 'a')"]
    end(start("local --no-page", *LOOP, "saved.pt", *second, write, "torch.save({member}, '../last.pt')", STEPS="1"))
    assert [Path("../out", name).read_text() for name in "ab"] == ["old "] * 2
    assert Path("../out/log.txt").read_text() == "old old  0\n" and torch.load("../last.pt") == 0


@pytest.mark.rate
def test_a_friend_that_is_too_late_for_a_rehearsal_joins_the_real_training():
    source = f"""import os, sys, time; sys.path.append({str(Path(__file__).parent)!r})
import habits
def await_file(name):
    while not os.path.exists(name): time.sleep(0.05)
is_friend = len(sys.argv) > 1
if is_friend: open('fetched', 'w'), await_file('gone on')
habits.fit(habits.make_model(), 10, lambda step: await_file('fetched'))
def after(step):
    open('joined' if is_friend else 'gone on', 'w')
    if not os.path.exists('joined'): time.sleep(0.1)
habits.fit(habits.make_model(), 1000, after)
"""
    maker = start(f"share {NODE} --members 1 --data-dir a", sys.executable, written(source))
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        err = end(start(join, sys.executable, "train.py", "friend"))[1]
        end(maker)
    finally:
        maker.kill()
    assert "training 1 of your script trains alone" in err and err.count("alone:") == 1 and "(you)" in err


@pytest.mark.parametrize(("draws", "differ"), [(1, False), (100, True)])
def test_a_number_that_an_import_draws_is_no_unseeded_split(draws, differ, monkeypatch):
    def hashed(seed):
        monkeypatch.setattr(Seeds, "given", None)
        torch.manual_seed(42), numpy.random.seed(0), random.seed(seed)
        random.getrandbits(32 * draws)
        return Seeds.take_over(0, 0, Group())

    assert (hashed(1) != hashed(2)) == differ


@pytest.mark.slow
def test_a_friend_that_begins_the_next_training_a_moment_later_keeps_its_link():
    source = f"""import os, sys, time; sys.path.append({str(Path(__file__).parent)!r})
import habits
habits.fit(habits.make_model(), 100)
is_friend = len(sys.argv) > 1
while is_friend and not os.path.exists('a/continued/instance'): time.sleep(0.01)
habits.fit(habits.make_model(), 200, lambda step: time.sleep(0.015 * os.path.exists('a/continued/run.start')))
"""
    script = [sys.executable, written(source)]
    creator = start(f"share {NODE} --data-dir a", *script, RUMORMILL_LOG="info,rumormill_node::daemon::inputs=debug")
    try:
        join = creator.stdout.readline().removeprefix("rumormill")
        end(start(f"{join} {NODE} --data-dir b", *script, "friend"))
        err = end(creator)[1]
    finally:
        creator.kill()
    _, _, second_run = err.split("the run has started")
    assert "DEBUG connected" in err and "closed by this node" not in second_run, err
