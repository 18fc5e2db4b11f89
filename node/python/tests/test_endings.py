"""Each command ends or names its wait, and friends need not be online together."""

import json
import os
import re
import signal
from pathlib import Path

import pytest
from friends import OWN_LOOP, until
from rates import usually
from safetensors.torch import load_file

TRAIN = "-- python train.py"

# Each step adds 1/1024 to all weights, so they count the steps. It goes on slowly until the file `hurry` exists.
COUNTER = """
import os, time, torch
model = torch.nn.Linear(256, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimizer, first = torch.optim.SGD(model.parameters(), 1 / 1024), 0
if os.path.exists("last.pt"):
    first, state = torch.load("last.pt")
    model.load_state_dict(state)
steps = int(os.environ.get("STEPS", 100_000))
for step in range(first, steps):
    model.weight.grad = -torch.ones(1, 256)
    optimizer.step()
    print(f"step {step + 1} weight {1024 * model.weight.mean().item():.0f}", flush=True)
    if os.environ.get("SAVES") and (step + 1) % 20 == 0:
        torch.save([step + 1, model.state_dict()], "next.pt")
        os.replace("next.pt", "last.pt")
    os.path.exists("hurry") or time.sleep(0.05)
"""
# Follows `OWN_LOOP`: the script has its model, and does work of its own.
LINGERS = """
connection.sendall(b'{"say": "farewell", "weights": "last"}\\n')
__import__("time").sleep(1000)
"""


def steps_of(command):
    """Each step so far, with the weights after it."""
    return [(int(step), int(weight)) for step, weight in re.findall(r"step (\d+) weight (-?\d+)\n", command.said())]


def train_for(command, count):
    before = len(steps_of(command))
    until(lambda: len(steps_of(command)) >= before + count, command.said)


def pair(person, flags="", **variables):
    """A creator and a friend that have trained together, and the lines that start them."""
    anna, ben = (person(name, **variables).write(**{"train.py": COUNTER}) for name in ("anna", "ben"))
    share_line = f"share --member-name Anna --no-orthogonalize --data-dir node {flags} {TRAIN}"
    share = anna.node(share_line)
    join_line = f"join {share.ticket()} --member-name Ben --data-dir node {TRAIN}"
    join = ben.node(join_line)
    train_for(join, 20)
    until(lambda: json.loads(ben.run("status --json --data-dir node"))["steps"]["done"] >= 10)
    return (anna, share, lambda: anna.node(share_line)), (ben, join, lambda: ben.node(join_line))


@pytest.mark.parametrize("saves", ["", pytest.param("yes", marks=pytest.mark.slow)])
def test_a_night_alone_outlasts_a_restart_and_reaches_the_run(person, saves):
    (_, share, share_again), (ben, join, join_again) = pair(person, SAVES=saves)
    share.kill()
    join.line("your script trains on meanwhile")
    connected = len(steps_of(join))
    train_for(join, 150)
    if saves:
        join.kill()
    else:
        [path] = re.findall(r"its weights are in (\S+);", join.interrupt().end(130))
        assert 1024 * load_file(path)["weight"].mean() >= steps_of(join)[-1][1] - 1
    reached = steps_of(join)[-1][1]

    join = join_again()
    join.line("then your script goes on alone")
    join.line("its own checkpoint" if saves else "the weights that it has saved")
    train_for(join, 1)
    assert steps_of(join)[0][1] >= reached - 21
    until(lambda: "waiting for your script" in ben.run("status --data-dir node"))

    share = share_again()
    join.line("your script takes part again")
    train_for(share, 100)
    # The creator's weights have most steps of the night, beside those of the friend's second start.
    usually(steps_of(share)[-1][1] >= connected + 100 + len(steps_of(join)))


@pytest.mark.slow
def test_the_last_member_serves_the_model_and_one_that_knows_the_end_says_so(person):
    (anna, share, share_again), (ben, join, join_again) = pair(person, STEPS="400")
    share.interrupt().end(130)
    (ben.folder / "hurry").touch()
    advice = re.search(r"Anna may lack the final model; `rumormill (node --stay .*)` serves it", join.end())
    assert "the run has ended" in (said := join_again().end()) and "weight" not in said

    server = ben.node(advice[1])
    server.line("resumed from the log")
    returned = share_again()
    train_for(returned, 5)
    assert steps_of(returned)[-1][1] > 300, returned.said()
    (anna.folder / "hurry").touch()
    returned.end()
    server.interrupt().end()


@pytest.mark.parametrize("link", ["silent", "lost"])
@pytest.mark.slow
def test_a_friend_that_is_cut_off_in_the_last_seconds_gets_the_final_model(person, link):
    # It takes 50 s until a frozen node counts as away. The script must not end by itself before that.
    (anna, share, _), (ben, join, _) = pair(person, STEPS="2500")
    os.kill(join.process.pid, signal.SIGSTOP)
    if link == "lost":
        share.line("Ben is away")
    assert "to give it the final model" not in share.said()
    for each in anna, ben:
        (each.folder / "hurry").touch()
    share.line("to give it the final model")
    os.kill(join.process.pid, signal.SIGCONT)
    assert "may lack" not in share.end()
    assert "its weights are in" not in join.end()
    assert steps_of(join)[-1][1] >= steps_of(share)[-1][1] - 1


@pytest.mark.slow
def test_a_friend_that_is_frozen_but_still_linked_at_the_end_is_named(person):
    (anna, share, _), (_, join, _) = pair(person, STEPS="2500")
    os.kill(join.process.pid, signal.SIGSTOP)
    (anna.folder / "hurry").touch()
    assert "Ben may lack the final model" in share.end()


@pytest.mark.parametrize("flags", ["--max-steps 300", "--no-overlap"])
@pytest.mark.slow
def test_a_script_ends_although_the_creator_has_died(person, flags):
    (_, share, _), (ben, join, _) = pair(person, flags, STEPS="300")
    share.kill()
    (ben.folder / "hurry").touch()
    until(lambda: len(steps_of(join)) >= 290, join.said)
    # The wait for the last steps takes two minutes, and Ctrl-C ends it.
    if flags == "--no-overlap":
        join.line("for the run to take your script's last steps")
        join.interrupt()
    assert "its weights are in" in join.end()


@pytest.mark.slow
def test_a_friend_whose_creator_is_gone_before_its_first_step_trains_alone(person):
    wait = "import os, time\nwhile not os.path.exists('go'): time.sleep(0.05)\n"
    anna = person("anna").write(**{"train.py": COUNTER})
    ben = person("ben", STEPS="30").write(**{"train.py": "print('fetched', flush=True)\n" + wait + COUNTER})
    share = anna.node(f"share {TRAIN}")
    join = ben.node(f"join {share.ticket()} {TRAIN}")
    join.line("fetched")
    share.kill()
    (ben.folder / "go").touch()
    assert "your script trains alone" in join.end() and steps_of(join)[-1] == (30, 30)


@pytest.mark.slow
def test_a_script_that_catches_ctrl_c_gets_its_next_training(person):
    source = """import itertools, time, torch
for training in range(2):
    model = torch.nn.Linear(8, 1 + training)
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    try:
        for step in range(20) if training else itertools.count():
            optimizer.zero_grad(), model(torch.randn(4, 8)).square().mean().backward(), optimizer.step()
            if step == 5 and not training:
                print("pausing", flush=True), time.sleep(1000)
    except KeyboardInterrupt:
        pass
print("done")
"""
    local = person("anna").write(**{"train.py": source}).start(f"local --no-page --nodes 1 {TRAIN}")
    local.line("pausing")
    assert "training 2 gets a new run" in (said := local.interrupt().end()) and "done" in said


def test_an_error_between_two_trainings_is_printed_and_ends_the_command(person):
    second = 'connection.sendall(b\'{"say": "farewell", "weights": "last"}\\n\')\nsay("model", protocol=9, tensors=[])'
    anna = person("anna").write(**{"train.py": OWN_LOOP + second})
    assert "error: your script speaks protocol 9" in anna.run(f"local --no-page --nodes 1 --max-steps 20 {TRAIN}", 1)


def test_the_timeout_ends_a_script_that_never_takes_a_step(person):
    anna = person("anna").write(**{"train.py": "import os, time; print(os.getpid(), flush=True); time.sleep(1000)"})
    said = anna.node(f"share --timeout 3 {TRAIN}").end(3)
    assert "error: time is up while waiting for " in said
    assert not any(Path(f"/proc/{process}").exists() for process in re.findall(r"^\d+$", said, re.MULTILINE))


def test_status_list_and_stop_find_a_command_whose_node_does_not_run(person):
    anna = person("anna").write(**{"train.py": OWN_LOOP + LINGERS})
    share = anna.node(f"share --members 1 --max-steps 20 --data-dir node {TRAIN}")
    until(lambda: "waiting for your script" in anna.run("list"), share.said)
    anna.start("status --data-dir node").line("its command is waiting for your script")
    anna.run("stop")
    share.end(143)
    assert "waiting" not in anna.run("list")


@pytest.mark.parametrize("command", ["share --members 1", "local --nodes 1"])
@pytest.mark.slow
def test_one_network_lasts_through_all_trainings(person, command):
    source = """import torch
for training in range(3):
    model = torch.nn.Linear(8, 1 + training)
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    for step in range(20):
        optimizer.zero_grad(), model(torch.randn(4, 8)).square().mean().backward(), optimizer.step()
"""
    anna = person("anna", RUMORMILL_LOG="debug").write(**{"train.py": source})
    start = anna.node if command.startswith("share") else anna.start
    said = start(f"{command} {TRAIN}").end()
    assert said.count("a new run, from" if command.startswith("share") else "gets a new run") == 2
    assert said.count(" listener ") == 1, said
