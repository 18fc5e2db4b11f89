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
CARTPOLE, SCIPY, KINDS, _ = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
PIG = (Path(__file__).parents[1] / "examples/pig.py").read_text()
PIG_TABLE, _ = re.findall(r"```csv\n(.*?)```", GUIDE, re.DOTALL)
LOCAL, SHARE, *_ = re.findall(r"^rumormill ([^#\n]*)", GUIDE, re.MULTILINE)
NODE = {"no_page": True, "no_mdns": True, "listen": "127.0.0.1:0"}
PAIRS = {"selection": "mean"}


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


def valley():
    return lambda x: 100 * (x[1] - x[0] ** 2) ** 2 + (1 - x[0]) ** 2


def test_probes_close_in_on_a_minimum_unless_the_rate_is_fixed():
    assert minimize(valley(), [-1.2, 1], sigma=0.5, seed=1, workers=1).fun < 1e-12
    assert minimize(valley(), [-1.2, 1], sigma=0.5, seed=1, workers=1, step=0.1).fun > 1


@pytest.mark.parametrize("flags", [{}, PAIRS])
def test_a_run_that_finds_nothing_better_returns_its_start_also_in_its_file(capsys, flags):
    result = minimize(valley(), [1, 1], sigma=0.5, evaluations=60, export="found", **flags)
    assert list(result.x) == [1, 1] and result.fun == 0 and result.nfev <= 60
    assert list(load_file("found/model.safetensors")["x"]) == [1, 1]
    assert ("so the result is the start" in capsys.readouterr().err) == (flags == PAIRS)


@pytest.mark.parametrize("flags", [{}, {"step": 0.2}])
def test_no_call_is_outside_the_bounds_or_changes_a_fixed_parameter(flags):
    def f(x):
        is_allowed = 0 <= x["low"] <= 5 and x["fixed"] == 0.1 and type(x["whole"]) is int and x["whole"] <= 20
        assert is_allowed and (x["array"].astype(float) <= 0.1).all()
        return (x["low"] + 1) ** 2 + (x["whole"] - 7.2) ** 2 + ((x["array"] - 1) ** 2).sum()

    x0 = {"low": 1, "fixed": 0.1, "whole": 20, "array": np.zeros(2, np.float32)}
    bounds = {"low": (0, 5), "whole": (None, 20), "array": (-1, 0.1)}
    sigma = {"fixed": 0, "whole": 1}
    result = minimize(f, x0, sigma=sigma, bounds=bounds, integrality={"whole": True}, seed=1, workers=1, **flags)
    assert result.dropped == 0 and result.x["whole"] == 7 and result.x["low"] < 0.05
    assert result.x["array"].min() > 0.05


def test_infinity_is_worse_than_any_number():
    def f(x):
        return ((x - [0.05, 2, 3]) ** 2).sum() if x.min() >= 0 else np.inf

    result = minimize(f, np.ones(3), sigma=0.3, seed=1, workers=1)
    assert result.fun < 1e-6 and result.dropped == 0


def test_the_guides_call_in_the_manner_of_scipy_works():
    found = {"np": np, "rumormill": rumormill}
    exec(SCIPY, found)
    assert found["result"].x["layers"] == 7 and abs(found["result"].x["gain"] - 0.3) < 0.01


def test_only_a_function_that_asks_for_the_seed_gets_it():
    from rumormill._minimize import Call

    for f, args, expected in [
        (lambda x: (), (), ()),
        (lambda x, luck: (luck,), (), (9,)),
        (lambda x, goal=3: (goal,), (), (3,)),
        (lambda x, seed=0: (seed,), (), (9,)),
        (lambda x, goal: (goal,), 4, (4,)),
        (lambda x, luck, goal: (luck, goal), (4,), (9, 4)),
        (lambda x, goal, random_seed: (goal, random_seed), (4,), (4, 9)),
        (lambda x, goal=3, *, seed: (goal, seed), (), (3, 9)),
        (lambda x, seeds_per_row=2: (seeds_per_row,), (), (2,)),
        (lambda *all: all[1:], (), (9,)),
    ]:
        assert Call(f, args)(None, 9) == expected


def test_a_callback_sees_the_rounds_and_can_end_the_run():
    seen = []

    def callback(intermediate_result):
        seen.append(intermediate_result.nit)
        if len(seen) == 50:
            raise StopIteration

    result = minimize(bowl(), callback=callback, evaluations=1e9, workers=1)
    assert seen == list(range(1, 51)) and result.fun < 75
    with pytest.raises(ZeroDivisionError):
        minimize(bowl(), callback=lambda x: 1 / 0, evaluations=1e9)


@pytest.mark.parametrize("last", [1, 2, 7])
def test_the_result_is_the_point_that_a_callback_accepts_with_any_true_value(last):
    seen = []

    def callback(*, intermediate_result):
        seen.append(intermediate_result["x"])
        return np.int64(intermediate_result["nit"]) >= last

    result = minimize(lambda x: ((x - 3) ** 2).sum(), callback=callback, evaluations=1e9, workers=1)
    assert len(seen) == last and np.array_equal(result.x, seen[-1])
    assert result.fun == pytest.approx(((result.x - 3) ** 2).sum())


@pytest.mark.rate
@pytest.mark.parametrize("folder", [".", "inner"])
def test_calls_with_a_shared_scratch_file_are_kept_apart(capsys, folder):
    os.makedirs(folder, exist_ok=True)

    def simulate(x):
        with open(own := f"{folder}/{os.getpid()}.tmp", "w") as file:
            print(*x, file=file)
        os.replace(own, f"{folder}/deck.txt")
        time.sleep(0.3 if np.abs(x).max() < 0.31 and not os.path.exists("began") else 0)
        return ((np.loadtxt(f"{folder}/deck.txt") - 3) ** 2).sum()

    result = minimize(simulate, sigma=0.3, evaluations=400, nodes=2, callback=lambda x: Path("began").touch())
    said = capsys.readouterr().err
    assert "one at a time, as with workers=1" in said and result.fun < 0.1


def test_a_parameter_without_effect_is_named(capsys):
    minimize(lambda x: (round(x[0]) - 7) ** 2 + (x[1] - 1) ** 2, [3, 0], sigma=0.3, evaluations=200)
    assert 'makes no difference to your function for "x"[0].' in capsys.readouterr().err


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
        with pytest.raises(rumormill.Error, match="gives 48, but the creator's gives 75"):
            minimize(lambda x, seed: float(((x - 4) ** 2).sum()), ticket=ticket, data_dir="b", **NODE)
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
    assert "A liar can slow the run down" in capsys.readouterr().err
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

    with pytest.raises(rumormill.Error, match=r"AssertionError.*in f, line \d+.*were dropped") as failure:
        minimize(f, evaluations=100_000, step=0.05)
    assert failure.value.x[0] > 1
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
        ([bowl()], {"sigma": 0}, "all parameters are fixed"),
        ([bowl()], {"bounds": (1, 2)}, r"starts at 0, below its min of 1"),
        ([bowl()], {"bounds": [(0, 1)] * 2}, "a pair per parameter"),
        ([bowl(), {"a": 0}], {"bounds": {"b": (0, 1)}}, "x0 has no 'b'"),
        ([bowl(), [0.5]], {"bounds": (0.2, 0.8), "integrality": True}, "there is none from 0.2 to 0.8"),
        ([bowl()], {"sigma": [1, 2]}, "one per parameter"),
        ([bowl(), [1e9]], {"step": 0.1}, "take a larger sigma"),
        ([bowl(), [np.nan]], {}, "only finite"),
        ([bowl(), "text"], {}, "x0 is a str"),
        ([bowl()], {"evaluations": 5}, "at least 10 "),
        ([bowl()], {"batch": 5}, "--batch is not for --minimize"),
        ([lambda x, seed, goal: 0], {}, "pass further arguments with args="),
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


@pytest.mark.parametrize(
    ("table", "expected"),
    [
        ("a,30,0,80,4,0.0020\nb,45,42,80,4,0.001\n", "a,40,0,80,4,0.002\nb,42,42,80,4,0.001\n"),
        ("a, int, 30.0, 0.0, 80.0, 4.0, 0.002\n", "a, int, 40, 0, 80, 4, 0.002\n"),
        ("name;upper;lower;int\na;60;0;yes\n", "name,value,sigma,min,max,type\na,40,10,0,60,int\n"),
    ],
)
def test_a_tuners_list_comes_back_in_its_own_form_with_whole_numbers(person, table, expected):
    program = "import sys\nfor line in sys.stdin: print(sum((int(x) - 40) ** 2 for x in line.split()[1:]), flush=True)"
    anna = person("anna").write(**{"whole.py": program, "list.csv": table})
    anna.run(f"local --no-page --minimize list.csv --evaluations 600 --workers 1 -- {sys.executable} -S whole.py")
    assert anna.files("models/*/parameters.csv")[0].read_text() == expected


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


@pytest.mark.parametrize(("sigma", "flags"), [(1, {}), (1, PAIRS), ([0.001, 1, 1000], PAIRS)])
def test_parameters_of_unlike_sizes_are_found_or_named_as_still_moving(sigma, flags, capsys):
    def misfit(x):
        return float((((x - [0.002, 3, 4000]) / [0.001, 1, 1000]) ** 2).sum())

    result = rumormill.minimize(
        misfit, np.array([0.001, 1, 1000]), sigma=sigma, evaluations=2000, workers=1, no_page=True, **flags
    )
    assert ("still moving" in capsys.readouterr().err) == (result.fun > 1e-3) == (sigma == 1 and flags == PAIRS)


@pytest.mark.parametrize("count", [10, 70])
def test_the_logged_points_give_the_model_of_a_search(person, count):
    bowl = "import sys\nfor line in sys.stdin: print(sum((float(x) - 1) ** 2 for x in line.split()[1:]), flush=True)\n"
    table = "name,value,sigma\n" + "".join(f"x{index},0,0.3\n" for index in range(count))
    anna = person("anna").write(**{"bowl.py": bowl, "bowl.csv": table})
    anna.run("init --members 1 --minimize bowl.csv --evaluations 6000 -- python bowl.py")
    anna.run("node --no-mdns --no-page --listen 127.0.0.1:0 --data-dir own -- python bowl.py")
    assert '"decisions_checked":true' in anna.run("verify own --json")


def test_export_writes_the_start_if_the_end_was_worse(person):
    # Only the start has the value 0. Everywhere else, the gradient leads away from it.
    program = "import sys\nfor line in sys.stdin: x = float(line.split()[1]); print(x and 1 + (x - 3) ** 2, flush=True)"
    anna = person("anna").write(**{"trap.py": program, "x.txt": "x 0"})
    run = "--members 1 --no-stay --minimize x.txt --sigma 1 --evaluations 60"
    anna.node(f"share {run} -- {sys.executable} -S trap.py").end()
    anna.run("export")
    assert load_file(anna.folder / "model.safetensors")["x"] == 0
