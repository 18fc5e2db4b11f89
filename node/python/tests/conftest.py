import os
import signal

import played
import played_block
import pytest
import rates
from friends import Person

# PEFT would ask the hub about the tests' own tiny model.
os.environ["HF_HUB_OFFLINE"] = "1"
# No test may contact the public network.
os.environ["RUMORMILL_BOOTSTRAP"] = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWGzxzKZYveHXtpG6AsrUJBcWxHBFS2HsEoGTxrMLvKXtf"
# A shell's background job ignores Ctrl-C, and all scripts of the tests would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    """Runs and models of a test stay in its own folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))


@pytest.fixture
def person():
    """Makes people. Their commands end with the test."""
    people = []
    yield lambda name, **variables: people.append(Person(name, **variables)) or people[-1]
    for each in people:
        for command in each.commands:
            command.kill()
        each.run("stop --all")


@pytest.fixture(params=["played", pytest.param("real", marks=pytest.mark.rate)])
def local(request):
    """Runs scripts as members. Played nodes gate a commit, and real ones must usually agree with them."""
    return played.with_played_nodes if request.param == "played" else played.with_real_nodes


@pytest.fixture(params=["played", pytest.param("real", marks=pytest.mark.rate)])
def node(request, monkeypatch):
    """Chooses the node of each `together` block in the same way."""
    if request.param == "played":
        monkeypatch.setattr("rumormill._together.Node", played_block.played_node)


@pytest.fixture
def refusal(local):
    """Runs a script that must exit with 1, and returns what it has said."""

    def run(script):
        with pytest.raises(played.ScriptFailed) as failure:
            local(script, nodes=1)
        assert failure.value.code == 1
        return str(failure.value)

    return run


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """While rates are counted, a failed assertion of a test marked `rate` is a miss. A hang is still a failure."""
    if not (item.get_closest_marker("rate") and os.environ.get("RUMORMILL_RATES")):
        return (yield)
    try:
        yield
    except AssertionError as error:
        rates.note(item.name, False)
        pytest.xfail(str(error)[:300])
    rates.note(item.name, True)
