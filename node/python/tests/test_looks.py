"""What a script saves after its loop, while a node that the test plays is late or behind."""

import json
import socket

import pytest
import torch
from rumormill._group import Group
from rumormill._held_out import HeldOut
from rumormill._link import Link
from rumormill._member import Member
from rumormill._weights import Weights
from rumormill._writes import Writes


@pytest.mark.parametrize(
    ("waits", "read", "is_own"),
    [(True, {}, False), (True, {"is_stale": True}, True), (False, {}, True)],
    ids=["in step", "far ahead", "ends alone"],
)
def test_a_script_saves_the_agreed_model_only_if_that_has_its_steps(waits, read, is_own, tmp_path):
    (node, script), file = socket.socketpair(), tmp_path / "weights"
    file.write_bytes(bytes(8))

    def order(do, **keys):
        node.sendall(json.dumps({"do": do, **keys}).encode() + b"\n")

    model = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(model.weight)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    order("open", file=str(file), fixed=None)
    stream = {"merge": [0, 0], "add": True, "cut": [0, 1], "ahead": 500, "left": 1000, "frozen": 0, "rate": 1.0}
    # Without `releases`, the script looks before it has told its end, as one of unknown length does.
    order("train", steps=1, step=0, member=0, releases=not waits, reset=False, **stream)
    order("ahead", steps=500, stands_still=False, waits=waits)
    weights = Weights({"": model}, [optimizer])
    member = Member(weights, Writes(weights), Link(script), Group(), HeldOut())
    for _ in range(20):
        model.weight.grad = -torch.ones(1, 1)
        member.before_step(optimizer)
        optimizer.step()
        member.after_step(optimizer)
    # The agreed model is still the first one.
    order("read", offset=1, **read)
    saved = float(model.state_dict()["weight"])
    holds = member.holds()
    member.close()
    assert (saved, holds) == ((20, "own") if is_own else (0, "agreed"))
