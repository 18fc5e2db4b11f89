"""A black box is a model: in Python, and as a program."""

import csv
import json
import os
import re
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import Queue

import numpy as np
import pytest
import rumormill
from friends import until
from rates import usually
from safetensors.numpy import load_file

GUIDE = (Path(__file__).parents[2] / "docs/guides/black-boxes.md").read_text()
CARTPOLE, _ = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
PIG = (Path(__file__).parents[1] / "examples/pig.py").read_text()
[PIG_TABLE] = re.findall(r"```csv\n(.*?)```", GUIDE, re.DOTALL)
LOCAL, SHARE, _ = re.findall(r"^rumormill ([^#\n]*)", GUIDE, re.MULTILINE)
NODE = {"no_page": True, "no_mdns": True, "listen": "127.0.0.1:0"}


def bowl():
    """Workers cannot import this file, so they need a function that is copied."""
    return lambda x, seed: float(((x - 5) ** 2).sum())


def minimize(f, x0=(0, 0, 0), **flags):
    return rumormill.minimize(f, x0, **{"sigma": 0.1, "evaluations": 2000, "no_page": True} | flags)


@pytest.mark.slow
def test_the_guides_pole_stays_up():
    found = {"__name__": "guide"}
    exec(CARTPOLE, found)
    # It falls after 10 steps at first, and the best is 500.
    assert 1300 < found["result"].nfev <= 1500
    usually(found["result"].fun < -450)


def test_parameters_go_far_each_at_its_own_scale_and_exports_have_them():
    def f(x, seed):
        return ((x["small"] / 1e-6 - 500) ** 2).sum() + (x["large"] / 1e3 + 200) ** 2

    x0 = {"small": np.zeros((2, 2), np.float32), "large": 0}
    result = minimize(f, x0, sigma={"small": 1e-6, "large": 1e3}, evaluations=6000, export="found")
    assert result.x["small"].dtype == np.float32 and not x0["small"].any()
    usually(np.allclose(result.x["small"], 5e-4, rtol=0.02) and np.isclose(result.x["large"], -2e5, rtol=0.05))
    assert all(np.allclose(own, result.x[name]) for name, own in load_file("found/model.safetensors").items())
    again = minimize(f, x0, sigma={"small": 1e-6, "large": 1e3}, evaluations=100, from_="found")
    assert np.isclose(again.report["loss"]["before"], result.fun, atol=0.1)


@pytest.mark.slow
def test_a_module_learns_from_a_plain_number():
    import torch

    model = torch.nn.Linear(2, 1)
    before = model.weight.clone()
    result = minimize(lambda own, seed: (own(torch.eye(2)) - 3).square().sum(), model, workers=1, evaluations=1000)
    assert torch.equal(model.weight, before)
    usually((result.x(torch.eye(2)) - 3).abs().max() < 0.1)


def test_a_friend_ends_with_the_same_point():
    tickets = Queue()
    with ThreadPoolExecutor() as threads:
        mine = threads.submit(minimize, bowl(), share=True, on_ticket=tickets.put, data_dir="a", **NODE)
        ticket = tickets.get(timeout=120)
        with pytest.raises(rumormill.Error, match="the run has the sigma 0.1"):
            minimize(bowl(), sigma=1, ticket=ticket, data_dir="b", **NODE)
        theirs = rumormill.minimize(bowl(), np.ones(3), ticket=ticket, data_dir="b", **NODE)
    assert np.array_equal(theirs.x, mine.result().x)
    usually(theirs.fun < 0.1 and theirs.nfev > 50)


@pytest.mark.slow
def test_audits_exclude_a_liar_if_seeds_repeat_and_nobody_otherwise(capsys):
    flags = {"nodes": 4, "workers": 1, "faulty": "1:sign-flip", "evaluations": 6000}
    report = minimize(bowl(), np.zeros(30), **flags).report
    usually(report["faulty"][0]["excluded_from_round"] and not report["honest_excluded_fraction"])
    assert "cannot audit" not in capsys.readouterr().err
    result = minimize(lambda x, seed: ((x - 5) ** 2).sum() + os.urandom(1)[0] / 100, **flags)
    assert "a liar can slow the run down" in capsys.readouterr().err
    usually(result.fun < 10)
    assert result.report["faulty"][0]["excluded_from_round"] is None


@pytest.mark.slow
def test_pairs_that_raise_crash_hang_or_give_no_number_are_dropped(capsys):
    def f(x, seed):
        if seed > 100 and x[0] > 1 and not os.path.exists("hung"):
            Path("hung").touch()
            time.sleep(1000)
        if seed % 200 == 199:
            os._exit(1)
        print("this is no answer")
        return {1: np.nan, 2: None}.get(seed % 20, ((x - 5) ** 2).sum() + 0 / (seed % 20 - 3))

    result = minimize(f)
    assert os.path.exists("hung")
    usually(result.fun < 0.1 and 100 < result.dropped < 250)
    assert f"{result.dropped} of " in capsys.readouterr().err


@pytest.mark.rate
def test_a_function_that_fails_ends_the_run_and_the_point_is_kept():
    def f(x, seed):
        assert x[0] < 2, "too far"
        return -x[0]

    with pytest.raises(rumormill.Error, match=r"AssertionError.*in f, line \d+.*were dropped"):
        minimize(f, evaluations=100_000, step=0.05)
    assert load_file("rumormill/models/function/model.safetensors")["x"][0] > 1


def test_only_draws_name_sigma(capsys):
    minimize(lambda x, seed: round(x[0]), evaluations=400)
    assert "take a larger sigma" in capsys.readouterr().err


@pytest.mark.rate
def test_seconds_end_a_run_also_while_it_prepares():
    assert minimize(bowl(), evaluations=None, seconds=6).report["agreement"]["identical"]
    with pytest.raises(rumormill.Error, match="has not answered"):
        minimize(lambda x, seed: time.sleep(1000), seconds=2)


def test_wrong_arguments_get_a_sentence():
    lock = threading.Lock()
    for arguments, flags, expected in [
        ([bowl()], {"sigma": None}, "give sigma="),
        ([bowl()], {"sigma": -1}, "must be above 0"),
        ([bowl()], {"sigma": [1, 2]}, "one per parameter"),
        ([bowl(), [1e9]], {}, "take a larger sigma"),
        ([bowl(), [np.nan]], {}, "only finite"),
        ([bowl(), "text"], {}, "x0 is a str"),
        ([bowl()], {"evaluations": 5}, "at least 100"),
        ([bowl()], {"batch": 5}, "--batch is not for --minimize"),
        ([lambda x: 0], {}, r"write f\(x, seed\)"),
        ([lambda x, seed: x], {}, "must return one number"),
        ([lambda x, seed: lock], {}, "cannot be copied"),
    ]:
        with pytest.raises((TypeError, ValueError, rumormill.Error), match=expected):
            minimize(*arguments, **flags)


def parameters(path):
    return {row["name"]: float(row["value"]) for row in csv.DictReader(path.read_text().splitlines())}


@pytest.mark.slow
def test_the_guides_game_is_tuned_alone_and_with_a_friend_that_gets_the_code(person):
    anna, ben = person("anna").write(**{"pig.py": PIG, "pig.csv": PIG_TABLE}), person("ben")
    anna.git("init")
    anna.git("add", "-A")
    anna.run(LOCAL.replace("local", "local --no-page"))
    # The best strategies hold at about 21, and risk more when they are behind.
    found = parameters(*anna.files("models/function/parameters.csv"))
    usually(16 < found["hold"] < 28 and found["catch_up"] > 0)
    share = anna.node(SHARE.replace("200000", "2000 --no-stay"))
    said = ben.node(f"join {share.ticket()}", answer="y").end()
    assert "torch" not in said and share.end().count("the agreed parameters: hold = ") == 1
    assert parameters(*ben.files("models/*/parameters.csv")) == parameters(*anna.files("models/*-2/parameters.csv"))


@pytest.mark.parametrize("read", ["sys.stdin.read()", "input()"])
def test_a_program_may_answer_once_and_end(person, read):
    program = f"import sys\nprint((float({read}.split()[1]) - 3) ** 2)"
    anna = person("anna").write(**{"once.py": program, "x.txt": "x 0"})
    anna.run(f"local --no-page --minimize x.txt --sigma 1 --evaluations 120 -- {sys.executable} -S once.py")
    usually(abs(parameters(*anna.files("models/*/parameters.csv"))["x"] - 3) < 1)
    assert "a black box has no rows" in anna.run("eval", 1)
    assert "only your function can use" in anna.run("predict --data x.txt", 1)


def test_a_wrong_sigma_is_refused_although_no_row_needs_it(person):
    anna = person("anna").write(**{"pig.py": PIG, "pig.csv": PIG_TABLE})
    assert "--sigma is -1, must be above 0" in anna.run("local --minimize pig.csv --sigma -1 -- python pig.py", 1)


@pytest.mark.slow
def test_page_and_metrics_have_the_value_and_the_calls_and_a_stopped_run_goes_on(person):
    anna = person("anna").write(**{"pig.py": PIG, "pig.csv": PIG_TABLE})
    flags = "--members 1 --no-mdns --listen 127.0.0.1:0 --page 127.0.0.1:0"
    share = anna.start(f"share {flags} --minimize pig.csv --evaluations 9000000 -- python pig.py")
    page = share.line("watch it at").split()[-1]

    def get(route):
        with urllib.request.urlopen(page + route) as answer:
            return answer.read().decode()

    calls = int(until(lambda: re.search(r"^rumormill_calls_total ([1-9]\d{3,})", get("metrics"), re.MULTILINE))[1])
    assert "rumormill_value 0." in get("metrics") and "accuracy" not in get("metrics") + get("view.json")
    share.interrupt().end()
    assert "eval/accuracy" not in anna.files("*/metrics.jsonl")[0].read_text()
    assert "its command after --" in anna.run(f"share {flags}", 1)
    page = anna.start(f"share {flags} -- python pig.py").line("watch it at").split()[-1]
    assert until(lambda: json.loads(get("view.json"))["points"])[0]["calls"] >= calls
