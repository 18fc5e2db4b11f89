import os
import signal

import pytest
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
