"""No step is lost when a script is ahead of its run. The test itself gives the node's orders."""

import itertools
import json
import re
import socket
import struct
from pathlib import Path

import pytest
import torch
from rumormill._group import Group
from rumormill._held_out import HeldOut
from rumormill._link import Link
from rumormill._member import Member
from rumormill._weights import Weights
from rumormill._writes import Writes
from safetensors.torch import load_file

AGREED = 46.0
ROUND = {"merge": [0, 1], "add": False, "cut": [0, 1], "ahead": 2, "left": 10**6, "frozen": 0, "rate": 1.0}


class Script:
    """Each of its steps adds 1 to its only weight, so the weight counts them."""

    def __init__(self, weight, *orders):
        self.node, own = socket.socketpair()
        self.lines = self.node.makefile()
        Path("weights").write_bytes(bytes(8))
        self.model = torch.nn.Linear(1, 1, bias=False)
        torch.nn.init.constant_(self.model.weight, weight)
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=1)
        self.order({"do": "open", "file": "weights", "fixed": None}, *orders)
        weights = Weights({"": self.model}, [self.optimizer])
        self.member = Member(weights, Writes(weights), AgreeingLink(own), Group(), HeldOut())

    @property
    def weight(self):
        return self.model.weight.item()

    def order(self, *orders):
        self.node.sendall(b"".join(json.dumps(order).encode() + b"\n" for order in orders))

    def train(self, steps):
        # The hooks cannot read this loop's length, so they take no step for its last one.
        for _ in itertools.repeat(None, steps):
            self.model.weight.grad = -torch.ones(1, 1)
            self.member.before_step(self.optimizer)
            self.optimizer.step()
            self.member.after_step(self.optimizer)

    def said(self, what):
        return next(line for line in map(json.loads, self.lines) if line["say"] == what)


class AgreeingLink(Link):
    """Puts the agreed model into both halves of the file before each order."""

    def order(self):
        with open("weights", "r+b") as file:
            file.write(struct.pack("2f", AGREED, AGREED))
        return super().order()


def start(step, backlog=0, offset=None, may_lead=True):
    keys = {"counted": 46, "member": 1, "frozen": 0, "backups": "unsent/run"}
    return {"do": "start", "step": step, "backlog": backlog, "offset": offset, "may_lead": may_lead, **keys}


def train(step, **keys):
    return {"do": "train", "steps": 2, "step": step, "member": 1, "releases": False, "reset": False, **ROUND, **keys}


ALONE = {"do": "ahead", "steps": 65535, "stands_still": True, "waits": False, "limit": 10**6}


def backups():
    return {path.name: load_file(path)["weight"].item() for path in Path().glob("unsent/*")}


def test_a_checkpoint_that_is_ahead_stays_and_its_lead_counts_as_steps():
    script = Script(500, start(500, backlog=454), train(46))
    script.train(2)
    assert (script.weight, script.said("trained")["steps"]) == (502, 456)


def take_lead(steps):
    """A script at step 146, whose lead of 100 steps the run has taken. It then takes this number of further steps."""
    script = Script(0, start(46, offset=1), ALONE)
    script.train(99)
    script.order(train(46))
    script.train(3)
    for step in range(148, 146 + steps, 2):
        script.order(train(step, add=True, merge=[0, 0], backlog=0))
        script.train(2)
    return script


def test_a_long_lead_is_copied_before_the_run_takes_it_and_named_if_the_script_ends_soon(capsys):
    take_lead(98).member.abandon()
    assert backups() == {"run-ahead-146.safetensors": 146}
    assert re.search(r"averaged 100 steps .* in unsent/run-ahead-146", capsys.readouterr().err)


def test_that_copy_goes_without_a_word_when_the_script_has_taken_as_many_steps_again(capsys):
    take_lead(100).member.abandon()
    assert backups() == {} and "unsent/" not in capsys.readouterr().err


@pytest.mark.parametrize(("evenness", "copies"), [(0.9, {}), (0.2, {"run-ahead-50.safetensors": AGREED + 50})])
def test_a_long_round_of_the_plan_is_copied_only_if_its_members_were_uneven(evenness, copies):
    script = Script(0, start(0), train(0, steps=50))
    script.train(49)
    script.order(train(50, steps=50, add=True, merge=[0, 0], evenness=evenness))
    script.train(2)
    assert backups() == copies


@pytest.mark.parametrize(("evenness", "copies"), [(1, 0), (0.25, 1)])
def test_a_long_last_round_is_copied_only_if_its_members_were_uneven(evenness, copies):
    script = Script(0, start(0), train(0, steps=50))
    script.train(49)
    script.order({"do": "finish", "offset": 0, "step": 50, "evenness": evenness})
    script.train(1)
    assert len(backups()) == copies


def test_steps_that_the_run_has_refused_are_saved_before_the_merge_takes_them_out(capsys):
    script = Script(0, start(46, offset=1), ALONE)
    script.train(15)
    script.order(train(46))
    script.train(3)
    script.order(train(48, add=True, merge=[0, 0], drops=True))
    script.train(1)
    [(name, weight)] = backups().items()
    assert weight == 65 and f"unsent/{name}" in capsys.readouterr().err


def test_steps_alone_count_when_the_run_is_back():
    script = Script(0, start(46, offset=1), ALONE)
    script.train(100)
    script.order(train(50))
    script.train(3)
    assert (script.weight, script.said("trained")["steps"]) == (149, 99)


@pytest.mark.parametrize(
    ("may_lead", "order"),
    [(True, train(600)), (False, train(46)), (True, {"do": "finish", "offset": 0, "step": 600})],
    ids=["the run is further", "it has no overlap", "it has ended"],
)
def test_steps_that_cannot_count_are_saved_before_they_are_replaced(may_lead, order, capsys):
    script = Script(0, start(46, offset=1, may_lead=may_lead), ALONE)
    script.train(99)
    script.order(order)
    script.train(1)
    [(name, weight)] = backups().items()
    assert (script.weight, weight) == (AGREED, 146) and name.startswith("run-replaced-")
    assert "100 steps that cannot reach the run" in (err := capsys.readouterr().err)
    assert f"unsent/{name}" in err


@pytest.mark.parametrize("crashes", [False, True])
def test_a_script_that_ends_alone_saves_its_weights(crashes, capsys):
    script = Script(0, start(46, offset=1), ALONE)
    script.train(100)
    if crashes:
        script.member.abandon()
    else:
        script.order({"do": "finish", "offset": 1, "step": 46, "is_own": True, "keeps": True})
        script.member.leave()
        script.member.close()
        assert script.said("waits")["for"] == "exit" and script.said("farewell")["weights"] == "own"
    assert (script.weight, backups()) == (146, {"run-step-146.safetensors": 146})
    assert capsys.readouterr().err.count("the run lacks the last 100 steps") == 1


def test_a_copy_is_kept_while_a_script_trains_alone_and_goes_when_the_run_has_its_steps(monkeypatch):
    monkeypatch.setattr("rumormill._backup.INTERVAL_S", 0)
    monkeypatch.setattr("rumormill._backup.INTERVAL_PER_WRITE", 0)
    script = Script(0, start(46, offset=1), ALONE)
    script.train(15)
    assert backups() == {"run-step-61.safetensors": 61}
    script.order(train(46))
    script.train(3)
    script.order(train(63, add=True, merge=[0, 0], backlog=0))
    script.train(1)
    script.member.abandon()
    assert backups() == {}


@pytest.mark.parametrize("weight", [3.0, float("nan")], ids=["its best checkpoint", "diverged"])
def test_other_weights_do_not_take_the_place_of_a_good_copy(weight, monkeypatch):
    monkeypatch.setattr("rumormill._backup.INTERVAL_S", 0)
    monkeypatch.setattr("rumormill._backup.INTERVAL_PER_WRITE", 0)
    script = Script(0, start(46, offset=1), ALONE)
    script.train(20)
    script.model.load_state_dict({"weight": torch.tensor([[weight]])})
    script.train(1 if weight != 3 else 0)
    script.member.abandon()
    assert backups() == {"run-step-66.safetensors": 66}


def test_the_copies_of_earlier_starts_go_when_the_run_has_newer_weights():
    Path("unsent").mkdir()
    for name in "run-step-480", "run-replaced-7", "other-step-480":
        Path(f"unsent/{name}.safetensors").touch()
    script = Script(500, start(500, backlog=454), train(46))
    script.train(2)
    assert Path("unsent/run-step-480.safetensors").exists()
    script.order(train(502, add=True, merge=[0, 0], backlog=0))
    script.train(1)
    assert {path.stem for path in Path().glob("unsent/*")} == {"run-replaced-7", "other-step-480", "run-ahead-500"}


def test_a_full_disk_costs_the_copy_but_not_the_script(capsys):
    Path("unsent").touch()
    script = Script(0, start(46, offset=1), ALONE)
    script.train(20)
    script.member.abandon()
    assert "cannot save your script's weights" in capsys.readouterr().err


def test_a_night_alone_may_have_more_steps_than_a_report_has_room_for():
    script = Script(0, start(46, offset=1), ALONE)
    script.member._round.taken = script.member._backup.step = 70_000
    script.train(1)
    script.order(train(46))
    script.train(3)
    assert script.said("trained")["steps"] == 65535
