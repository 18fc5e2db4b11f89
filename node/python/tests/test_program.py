"""The commands with `--program`."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from rates import usually
from rumormill._command import binary

PLAIN = Path(__file__).parent.parent / "examples/plain.py"
PLANE = shlex.join([sys.executable, str(Path(__file__).with_name("plane.py"))])
NODE = "node --json --no-mdns --no-page --listen 127.0.0.1:0 --data-dir a --alone"


def run(line, program=None, code=0):
    command = [binary(), *line.split(), *(["--program", program] if program else [])]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, stdin=subprocess.DEVNULL)
    assert ended.returncode == code, ended.stderr
    return ended


@pytest.mark.parametrize("flag", ["", "--processes"])
def test_the_plain_client_finds_its_line(flag):
    # After 200 rounds, three of 36 runs were off by 0.1. After 1,000, all had a loss below 0.0001.
    ended = run(f"local --no-page --nodes 2 --rounds 1000 {flag}", shlex.join([sys.executable, str(PLAIN)]))
    assert "IDENTICAL" in ended.stdout
    usually("y = 3.0 x + 1.0" in ended.stderr)


def test_a_killed_program_is_started_again_and_can_save_at_its_end():
    ended = run("local --json --no-page --nodes 2 --rounds 200", f"{PLANE} itself")
    assert "has ended, so it is started again" in ended.stderr
    usually(json.loads(ended.stdout)["loss"]["mean"] < 0.1)
    assert Path("weights.npy").exists()


def test_a_killed_node_goes_on_and_its_model_is_read_without_the_program():
    run("init --members 1 --rounds 400", PLANE)
    assert "plane.py" not in Path("run.toml").read_text()
    assert "name it with --program" in run(NODE, code=1).stderr
    run(NODE, f"{PLANE} node", code=-9)
    ended = run(NODE, PLANE)
    result = json.loads(ended.stdout)
    assert "resumed from the log" in ended.stderr
    usually(result["loss"] < 0.1)
    assert json.loads(run("verify a --json").stdout)["state_hash"] == result["state_hash"]
    assert json.loads(run("eval --data-dir a --json", PLANE).stdout)["loss"] == result["loss"]
    run("export --data-dir a")
    assert result["state_hash"].encode() in Path("model.safetensors").read_bytes()
    run("continue --data-dir a --rounds 8")
    run(NODE.replace("-dir a", "-dir b --run continued.toml"), PLANE)


@pytest.mark.parametrize(
    ("right", "wrong", "says"),
    [
        ("ROWS, HELD_OUT =", "print('loading')\nROWS, HELD_OUT =", "other output belongs on stderr"),
        ('rows = question["rows"]', "sys.exit()", "has ended"),
        ('rows = question["rows"]', "continue", "has not answered for 3 s"),
        ('rows = question["rows"]', "answer(error='no card'); continue", "has failed: no card"),
        ('array("f", [0, 0])', 'array("d", [0, 0])', "has written 16 bytes to the file, but its tensors have 8"),
        ('== "gradient"', '== "slopes"', "leaves the parameters in the file"),
    ],
)
def test_a_broken_program_gets_one_sentence(right, wrong, says):
    Path("broken.py").write_text(PLAIN.read_text().replace(right, wrong))
    # Only the program that never answers may meet its limit.
    limit_s = 3 if wrong == "continue" else 100
    ended = run(f"local --no-page --program-timeout {limit_s}", shlex.join([sys.executable, "broken.py"]), code=1)
    assert says in ended.stderr.splitlines()[-1]
