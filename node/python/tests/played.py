"""Runs scripts as `rumormill local` does: with played nodes, or with the program itself.

With played nodes, time is simulated and keys are fixed, so a test has one outcome. Either way, the agreed model ends
up in `out/model.safetensors`.
"""

import json
import multiprocessing.forkserver
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from commands import start
from rumormill._command import binary

ALL_AGREE = "all 2 scripts have ended with the run's last model"

PLAYER = Path(binary()).parent / "examples/played-nodes"

FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload(["played_script"])


class ScriptFailed(Exception):
    def __init__(self, code, err):
        super().__init__(f"exit code {code}: {err}")
        self.code = code


class WeightsTooLarge(AssertionError):
    """The command has exited with 6, because the run could not hold the script's weights."""


@dataclass
class Outcome:
    # What the first script has printed. `err` also has the nodes' lines about scripts.
    out: str
    err: str
    runs: int
    rollbacks: int
    seeds_differ: bool
    same_minibatches: bool

    @property
    def last_line(self):
        return self.err.splitlines()[-1]

    @property
    def all_agree(self):
        return self.last_line == ALL_AGREE


def with_real_nodes(script, flags="", nodes=2, is_ruined=False, **variables):
    """`script` is a file and its arguments. `variables` are added to its environment.

    `is_ruined` is whether the run must end with a diverged model.
    """
    shutil.rmtree("out", ignore_errors=True)
    process = start(f"local --no-page --export out --nodes {nodes} {flags}", sys.executable, *script, **variables)
    try:
        out, err = process.communicate()
    finally:
        process.kill()
    if process.returncode not in (0, 6):
        raise ScriptFailed(process.returncode, err)
    if process.returncode == 6 and "keeps growing beyond ±64" in err.splitlines()[-1]:
        raise WeightsTooLarge(err)
    assert (process.returncode == 6) == ("has diverged, and has not come down again" in err) == is_ruined, err
    return Outcome(
        out,
        err,
        runs=1 + err.count("gets a new run"),
        rollbacks=err.count("the run returns to the model after round") // nodes,
        seeds_differ="their seeds differ" in err,
        same_minibatches="trains on the same minibatches" in err,
    )


def with_played_nodes(script, flags="", nodes=2, is_ruined=False, **variables):
    """It takes the arguments of `with_real_nodes`."""
    with mock.patch.dict(os.environ, PYTHONPATH=os.pathsep.join(sys.path)):
        multiprocessing.forkserver.ensure_running()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with open(folder / "0.err", "a") as log:
            command = [PLAYER, folder, str(nodes), *flags.split()]
            player = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
        stack.callback(player.kill)
        player.stdout.readline()
        script = [os.path.abspath(script[0]), *script[1:]]
        members = [FORKS.Process(target=run_member, args=(script, n, folder, variables)) for n in range(nodes)]
        for member in members:
            member.start()
            stack.callback(member.kill)
        report, _ = player.communicate()
        for member in members:
            member.join()
        errs = [(folder / f"{number}.err").read_text() for number in range(nodes)]
        for member in members:
            if member.exitcode:
                raise ScriptFailed(member.exitcode, "\n".join(errs))
        assert player.returncode == 0, errs[0]
        facts = json.loads(report)
        assert facts.pop("is_ruined") == is_ruined, errs[0]
        os.makedirs("out", exist_ok=True)
        shutil.copy(folder / "model.safetensors", "out")
        return Outcome((folder / "0.out").read_text(), errs[0], **facts)


def run_member(script, number, folder, variables):
    """Runs in a fork. Only the first member works in the test's folder."""
    for descriptor, name in (1, "out"), (2, "err"):
        os.dup2(os.open(folder / f"{number}.{name}", os.O_WRONLY | os.O_CREAT | os.O_APPEND), descriptor)
    if number > 0:
        os.chdir(tempfile.mkdtemp(dir=folder))
    os.environ.update(variables, RUMORMILL_SOCKET=str(folder / f"{number}.socket"), RUMORMILL_SHUFFLE=str(number))
    sys.modules["played_script"].run([word.replace("{member}", str(number)) for word in script], seed=number)
