"""The parameters of a black box are what people have, and the user gets to see the search."""

import csv
import json
import math
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import Queue

import pytest
import rumormill
from friends import until
from test_minimize import KINDS, NODE

PYTHON = f"{sys.executable} -S"


def program(value):
    return f"import sys, time\nfor line in sys.stdin:\n    x = line.split()[1:]\n    print({value}, flush=True)\n"


def rows(path):
    return list(csv.DictReader(path.read_text().splitlines()))


def test_the_guides_log_scale_grid_and_choices_are_maximized():
    found = {"math": math, "rumormill": rumormill}
    exec(KINDS, found)
    x, value = found["result"].x, found["result"].fun
    assert (x["solver"], x["batch"]) == ("beam", 48) and x["rate"] == pytest.approx(1e-4, rel=0.01)
    assert value == pytest.approx(2, abs=1e-4) and found["result"].dropped == 0


def test_a_friend_gets_the_types_and_the_goal_of_the_creator():
    choices = ["very slow", None, 3, "3", True, 0.5]

    def f(x):
        assert type(x["layers"]) is int and type(x["gain"]) is float
        place = [(type(it), it) for it in choices].index((type(x["mode"]), x["mode"]))
        return -((x["layers"] - 2) ** 2) - (x["gain"] - 0.3) ** 2 - (place != 3)

    x0, tickets = {"layers": 5, "gain": 1, "mode": "very slow"}, Queue()
    kinds = {
        "bounds": {"layers": (0, 9), "gain": (0, 2)},
        "integrality": {"layers": True},
        "choices": {"mode": choices},
    }
    with ThreadPoolExecutor() as threads:
        flags = {"evaluations": 1000, "share": True, "on_ticket": tickets.put, "data_dir": "a", "maximize": True}
        mine = threads.submit(rumormill.minimize, f, x0, **kinds, **flags, **NODE)
        theirs = rumormill.minimize(f, x0, ticket=tickets.get(timeout=120), data_dir="b", **NODE)
    assert theirs.x == mine.result().x and theirs.dropped == 0
    assert (theirs.x["layers"], theirs.x["mode"]) == (2, "3") and -1e-6 < theirs.fun <= 0


@pytest.mark.parametrize(
    ("x0", "flags", "expected"),
    [
        ({"a": "fast"}, {"sigma": 1}, "list what it may be"),
        ({"a": "fast"}, {"choices": {"a": ["slow"]}}, "none of its choices"),
        ({"a": 1}, {"choices": {"b": [1]}}, "choices has 'b'"),
        ({"a": 1}, {"choices": {"a": [1, len]}}, "pass texts, numbers"),
        ({"a": 0}, {"log": True}, "must be above 0"),
        ({"a": 1}, {"log": True, "grid": 1}, "a grid and a log scale"),
        ({"a": 1}, {"bounds": (0, 1), "grid": 2}, "fit between its bounds"),
    ],
)
def test_wrong_kinds_get_a_sentence(x0, flags, expected):
    with pytest.raises((TypeError, ValueError, rumormill.Error), match=expected):
        rumormill.minimize(lambda x: 0, x0, no_page=True, **flags)


def test_a_result_is_the_best_of_its_calls_and_goes_on_by_names(person):
    table = (
        "name,type,value,min,max,log,choices\nsolver,choice,greedy,,,,greedy|beam|exact\nrate,float,1,1e-6,10,yes,\n"
    )
    more = "name,value,sigma,choices\nnew,4,1,\nsolver,beam,,exact|beam\nrate,1,1,\n"
    value = "(x[-2] != 'exact') + (float(x[-1]) - 0.01) ** 2 + (float(x[0]) - 4 if len(x) > 2 else 0) ** 2"
    anna = person("anna").write(**{"f.py": program(value), "p.csv": table, "more.csv": more})
    anna.run(
        f"local --no-page --nodes 4 --audits 50 --minimize p.csv --evaluations 400 --export first -- {PYTHON} f.py"
    )
    result = {row["name"]: row["value"] for row in rows(anna.folder / "first/parameters.csv")}
    calls = rows(anna.folder / "first/calls.csv")
    best = min((call for call in calls if call["error"] == "0.0"), key=lambda call: float(call["value"]))
    assert result["solver"] == best["solver"] == "exact" and float(result["rate"]) == float(best["rate"])
    assert len({call["member"] for call in calls if call["call"] == best["call"]}) > 1 and 340 < len(calls) <= 410
    said = anna.run(f"local --no-page --minimize more.csv --from first --evaluations 20 --export next -- {PYTHON} f.py")
    first = next(call for call in rows(anna.folder / "next/calls.csv") if call["new"] == "4.0")
    assert 'keep their first values: "new"' in said and (first["solver"], first["rate"]) == ("exact", best["rate"])


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("'1.5\\n2.5'", "prints further numbers"),
        ("'1.5\\n2.5' if float(x[0]) > 3 else -float(x[0])", "prints further numbers"),
        ("'error: out of memory'", "give first values at which it works"),
    ],
)
def test_a_program_whose_answers_are_of_no_use_stops_the_run(person, value, expected):
    anna = person("anna").write(**{"f.py": program(value), "p.csv": "x,0,0.1"})
    assert expected in anna.run(f"local --no-page --minimize p.csv --evaluations 1000000 -- {PYTHON} f.py", 1)


@pytest.mark.slow
def test_the_page_shows_the_search_and_a_killed_run_has_kept_its_best_point(person):
    value = "time.sleep(0.02) or (float(x[0]) - 3) ** 2"
    anna = person("anna").write(**{"f.py": program(value), "p.csv": "<b>x,0,1"})
    local = anna.start(
        f"local --page 127.0.0.1:0 --nodes 2 --audits 50 --minimize p.csv --evaluations 1000000 -- {PYTHON} f.py"
    )
    page = local.line("watch it at").split()[-1]

    def view():
        with urllib.request.urlopen(page + "view.json") as answer:
            return json.load(answer)

    until(lambda: view()["points"] and view()["points"][-1]["eval/loss"] < 1e-9)
    [[name, text]] = view()["parameters"]
    assert name == "<b>x" and float(text) == pytest.approx(3, abs=1e-3)
    assert all(member["audits"][0] > 0 == member["audits"][1] for member in view()["members"])

    def is_kept():
        files = anna.files("models/function/about.json") and anna.files("models/function/parameters.csv")
        return files and abs(float(rows(Path(files[0]))[0]["value"]) - 3) < 1e-3

    until(is_kept)
    local.process.kill()
    local.process.wait()
    said = anna.run(f"local --no-page --minimize p.csv --from function --evaluations 20 -- {PYTHON} f.py")
    assert "<b>x = 3" in said or "<b>x = 2.999" in said
