import os

import pytest

# PEFT would ask the hub about the tests' own tiny model.
os.environ["HF_HUB_OFFLINE"] = "1"


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    """Runs and models of a test stay in its own folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
