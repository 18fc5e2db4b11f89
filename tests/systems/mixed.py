"""Nodes of several systems train one model: python mixed.py COMMAND COMMAND ...

Each command starts rumormill, such as 'wine rumormill.exe'. They take turns in creating the run.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

COMMANDS = [shlex.split(command) for command in sys.argv[1:]]
# Audits and MoNNA need four members.
MEMBERS = max(4, len(COMMANDS))
RUNS = {
    "subspace": "--method subspace --gradient backprop --rounds 300",
    "spsa": "--method spsa --model softmax --rounds 120",
    "sparse": "--method sparse --rounds 150",
    "own rows": "--shards own --data 0.csv",
    "black box": "--minimize pig.csv --evaluations 8000",
}


def start(command, member, script, *words):
    own = ["--json", "--listen", "127.0.0.1:0", "--data-dir", str(member), "--no-page", "--timeout", "900"]
    # Under Wine 8, Python cannot write to a file that Linux has opened.
    log = subprocess.Popen(["tee", f"{member}.log"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    with log.stdin:
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": log.stdin}
        return subprocess.Popen([*command, *words, *own, *script], **pipes, text=True)


for number, (name, flags) in enumerate(RUNS.items()):
    folder = tempfile.mkdtemp()
    os.chdir(folder)
    commands = [COMMANDS[(number + member) % len(COMMANDS)] for member in range(MEMBERS)]
    subprocess.run([*commands[0], "example"], check=True, capture_output=True)
    head, *lines = Path("mine.csv").read_text().splitlines()
    for member in range(MEMBERS):
        Path(f"{member}.csv").write_text("\n".join([head, *lines[member::MEMBERS]]))
    # An emulated processor is ten times slower. MoNNA would leave out its stale records, whatever their bits are.
    pace = ["--gradient-rate", "3"] if name == "sparse" else []
    script = ["--", "python", "pig.py"] if name == "black box" else []
    nodes = [start(commands[0], 0, script, "share", "--members", str(MEMBERS), "--no-stay", *pace, *flags.split())]
    ticket = nodes[0].stdout.readline().split()[2]
    for member in range(1, MEMBERS):
        rows = ["--data", f"{member}.csv"] if "own" in flags else []
        nodes.append(start(commands[member], member, script, "join", ticket, *pace, *rows))
    outputs = [node.communicate()[0] for node in nodes]
    assert all(node.returncode == 0 for node in nodes), f"{name} has failed; the logs are in {folder}"
    ends = [json.loads(output.splitlines()[-1]) for output in outputs]
    assert len({(end["digest"], end["state_hash"]) for end in ends}) == 1, ends
    assert all("excluded" not in end and "findings" not in end for end in ends), ends
    print(f"{name}: IDENTICAL, nobody is excluded, accuracy {ends[0]['accuracy']}", flush=True)
    os.chdir("..")
    shutil.rmtree(folder)
