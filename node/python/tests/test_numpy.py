"""The package's functions with models in numpy, over real sockets."""

import os
import queue
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
import rumormill
from plane import ROWS, Plane
from rates import usually

LOOPBACK = {"listen": "127.0.0.1:0", "no_mdns": True, "no_page": True, "timeout": 100}

# With the automatic learning rate, the loss of a run that is cut off varies thirtyfold.
SMALL_STEP = 0.05


def test_the_model_holds_the_weights_that_were_judged(capsys):
    plane = Plane()
    result = plane.local(evaluate=lambda rows: (plane.loss(rows)[0], plane.error()))
    assert result["agreement"]["identical"] and "IDENTICAL" in capsys.readouterr().err
    assert result["accuracy"]["mean"] == pytest.approx(plane.error())
    usually(plane.error() < 0.1)


def test_held_out_rows_are_never_trained_on():
    plane, trained, judged = Plane(), set(), set()

    def noting(seen):
        return lambda rows: seen.update(rows) or plane.loss(rows)[0]

    rumormill.local(plane.model, noting(trained), rows=ROWS, evaluate=noting(judged), nodes=1, rounds=16, no_page=True)
    assert len(judged) == ROWS // 5 and len(trained) > 100 and not judged & trained


def test_losses_alone_train_by_probes():
    plane = Plane()
    result = rumormill.local(
        plane.model, lambda rows: plane.loss(rows)[0], rows=ROWS, nodes=2, rounds=160, no_page=True
    )
    assert result["passes"]["backward"] == 0
    usually(plane.error() < 0.2)


@pytest.mark.rate
def test_audits_exclude_a_liar():
    result = Plane().local(nodes=5, family="complete", faulty="1:sign-flip", rounds=400, audits=300)
    assert result["faulty"][0]["excluded_from_round"] and result["honest_excluded_fraction"] == 0


def test_shards_by_class_need_labels():
    plane = Plane()
    with pytest.raises(rumormill.Error, match="needs the class of each row"):
        plane.local(shards="dirichlet:1")
    result = plane.local(shards="dirichlet:1", labels=["ab"[row % 2] for row in range(ROWS)], rounds=200)
    assert result["agreement"]["identical"]
    usually(plane.error() < 0.2)


def test_an_interrupt_ends_with_the_model_so_far():
    plane = Plane(after_call=lambda calls: calls == 600 and os.kill(os.getpid(), signal.SIGINT))
    assert plane.local(rounds=10**7, step=SMALL_STEP)["per_node"][0]["stopped"]
    usually(plane.error() < 0.5)


def test_an_exception_reaches_the_caller_and_the_model_so_far_is_kept():
    plane = Plane(first=0.5, after_call=lambda calls: 1 / (calls - 250))
    with pytest.raises(ZeroDivisionError):
        plane.local(rounds=1000, step=SMALL_STEP)
    assert (plane.model["weights"] == 0.5).all()
    usually(Plane().local(rounds=2, from_="own-rows")["loss"]["before"] < 2)


def test_a_run_can_begin_with_an_export():
    first = Plane().local(rounds=100, export="first")
    assert Plane().local(rounds=2, from_="first")["loss"]["before"] == pytest.approx(first["loss"]["mean"], 1e-4)


def test_probes_refuse_a_loss_with_random_numbers_of_its_own():
    def train(generator, **flags):
        def loss(rows):
            return 99 + generator.random()

        rumormill.local({"weights": np.ones(2)}, loss, rows=9, nodes=1, rounds=2, no_page=True, **flags)

    train(np.random)
    with pytest.raises(rumormill.Error, match="different losses for the same rows and seed"):
        train(np.random.default_rng(1))
    train(np.random.default_rng(1), method="spsa", probe_width=0.05)


class NoisyPlane(Plane):
    def loss(self, rows):
        loss, gradient = super().loss(rows)
        return loss, {"weights": gradient["weights"] + np.random.default_rng(self.calls).normal(size=40)}


def test_gradients_that_do_not_repeat_get_no_audits(capsys):
    plane = NoisyPlane()
    rumormill.share(plane.model, plane.loss, rows=ROWS, members=1, rounds=2, data_dir="maker", **LOOPBACK)
    assert "this run has no audits" in capsys.readouterr().err
    assert not re.search("audit_permille = [1-9]", Path("run.toml").read_text())
    with pytest.raises(rumormill.Error, match="audits would exclude you"):
        plane.local(audits=100)


@pytest.mark.parametrize(
    ("loss", "says"),
    [
        (lambda rows: 1.0 * rows, "return one number"),
        (lambda rows: np.nan, "no finite loss"),
        (lambda rows: (1.0, {}), "no gradient of shape"),
        (lambda rows: (1.0, {"weights": [np.inf, 0]}), 'gradient of "weights" is not finite'),
    ],
)
def test_a_wrong_loss_is_named(loss, says):
    with pytest.raises((TypeError, ValueError, rumormill.Error), match=says):
        rumormill.local({"weights": np.ones(2)}, loss, rows=9, no_page=True)


def test_friends_end_with_the_same_weights_and_other_programs_are_refused():
    maker, friend, tickets = Plane(), Plane(first=7.0), queue.Queue()
    with ThreadPoolExecutor() as pool:
        flags = {"rows": ROWS, "rounds": 200, "data_dir": "maker", "on_ticket": tickets.put, **LOOPBACK}
        shared = pool.submit(rumormill.share, maker.model, maker.loss, **flags)
        ticket = tickets.get(timeout=60)

        def join(plane, rows=ROWS):
            return rumormill.join(ticket, plane.model, plane.loss, rows=rows, data_dir="friend", **LOOPBACK)

        wider = Plane()
        wider.model["bias"] = np.zeros(1)
        for wrong, says in [
            ([Plane(scale=1.1)], "on rows 0 to 63, the run .*: same data"),
            ([NoisyPlane()], "different gradients for the same rows and seed, so audits"),
            ([Plane(), 400], "has 320 training rows, the run 400"),
            ([wider], '"bias" of shape .1. in your program, but missing in the run'),
        ]:
            with pytest.raises(rumormill.Error, match=says):
                join(*wrong)
        assert join(friend)["state_hash"] == shared.result()["state_hash"]
    assert (maker.model["weights"] == friend.model["weights"]).all()
    usually(friend.error() < 0.1)


def test_friends_with_rows_of_their_own_end_with_the_same_weights():
    maker, friend, tickets = Plane(), Plane(first=7.0), queue.Queue()
    with ThreadPoolExecutor() as pool:
        flags = {"rows": 300, "rounds": 200, "data_dir": "maker", "on_ticket": tickets.put, **LOOPBACK}
        shared = pool.submit(rumormill.share, maker.model, maker.loss, shards="own", **flags)
        ticket, flags = tickets.get(timeout=60), {"rows": ROWS - 300, "data_dir": "friend", **LOOPBACK}
        joined = rumormill.join(ticket, friend.model, lambda rows: friend.loss(rows + 300), **flags)
        assert joined["state_hash"] == shared.result()["state_hash"] and joined["passes"]["backward"] > 0
    assert (maker.model["weights"] == friend.model["weights"]).all()
    usually(friend.error() < 0.2)
