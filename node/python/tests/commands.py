"""Starts the program with a script, and compares the models that scripts have saved."""

import os
import subprocess
import sys
from pathlib import Path

import torch
from rumormill._command import binary

LOOP_FILE = str(Path(__file__).with_name("loop.py"))
LOOP = [sys.executable, LOOP_FILE]
NODE = "--no-page --no-mdns --listen 127.0.0.1:0"


def start(line, *script, extra=(), **variables):
    # The script's Python needs no package.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | variables
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    command = [binary(), *line.split(), *extra, *(["--"] * bool(script)), *script]
    return subprocess.Popen(command, env=env, text=True, start_new_session=True, **pipes)


def end(process, code=0):
    try:
        out, err = process.communicate(timeout=150)
    except subprocess.TimeoutExpired as timeout:
        print((timeout.stderr or b"").decode(errors="replace"), file=sys.stderr)
        raise
    finally:
        process.kill()
    assert process.returncode == code, err
    return out, err


def are_equal(first, second):
    return first.keys() == second.keys() and all(
        torch.equal(first[name], second[name].to(first[name])) for name in first
    )


def written(source):
    """Puts a script into a file, because only there can its loops be read. Returns the file's name."""
    Path("train.py").write_text(source)
    return "train.py"
