"""Compares one run with two runs of a third and two thirds of its length. Prints a line of CSV for each pair.

Each member is a `node` process. The second run is made by `--train-on`. The package `rumormill` must be importable.
"""

import argparse
import csv
import json
import math
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

WORTH = Path(__file__).resolve().parent.parent / "worth"
PARAMETERS = 20


@dataclass
class Task:
    """The flags of `init` and of each node, and the length of one long run."""

    init: list[str]
    node: list[str] = field(default_factory=list)
    names: list[str] = field(default_factory=list)
    length_flag: str = "--rounds"
    length: int = 360


def chance(parameters: list[float]) -> float:
    """The chance to win a made-up game. It is 95 % at best."""
    distance = sum((1 + index % 4) * (value - 1) ** 2 for index, value in enumerate(parameters))
    return 0.95 / (1 + distance / 25)


def play() -> None:
    """The black box: it prints the part of 25 games that it loses."""
    for line in sys.stdin:
        dice = random.Random(line)
        wins = chance([float(word) for word in line.split()[1:]])
        print(sum(dice.random() > wins for _ in range(25)) / 25, flush=True)


def task_of(name: str, args: argparse.Namespace, seed: int) -> Task:
    """Writes the files of a task into the working folder."""
    spsa = ["--method=spsa", "--members=4"]
    if name == "digits":
        return Task(spsa)
    if name == "few-probes":
        return Task([*spsa, "--probes=192"])
    if name == "graph":
        Path("five.dot").write_text("graph { a -- b -- c -- d -- e -- a; a -- c }\n")
        return Task(["--method=spsa", "--topology=five.dot"], names=list("abcde"))
    if name == "head":
        rows = args.data / "sst2"
        return Task([*spsa, f"--weights={args.encoder}", f"--data={rows / 'dev.tsv.gz'}", f"--test={rows / 'test.tsv.gz'}"])
    if name == "costly":
        sys.path.insert(0, str(WORTH))
        import costly
        import numpy as np

        rows = [*costly.images(args.data / "mnist", "train", 10_000), *costly.images(args.data / "mnist", "t10k", 4000)]
        np.savez("task.npz", **vars(costly.Task(rows[0], rows[1], rows[2], rows[3], hidden=0, scale=1)))
        program = f"--program={sys.executable} {WORTH / 'costly.py'} serve 0.006 {seed}"
        return Task([*spsa, "--probes=24", "--batch=16", program], [program])
    Path("game.csv").write_text("name,value,sigma\n" + "".join(f"x{index},0,0.3\n" for index in range(PARAMETERS)))
    game = ["--", sys.executable, str(Path(__file__).resolve()), "play"]
    return Task(["--members=4", "--minimize=game.csv", *game], game, length_flag="--evaluations", length=2880)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def train(args: argparse.Namespace, task: Task, folder: Path, export: str, creator: list[str]) -> float:
    """Runs all members to the end. Returns the accuracy, or the chance to win, in percent."""
    nodes = []
    for index in range(len(task.names) or 4):
        command = [args.program, "node", "--json", "--no-page", "--no-mdns", f"--run={folder}/{'friend' if index else 'run'}.toml"]
        command += [f"--data-dir={folder}/{index}", f"--listen=/ip4/127.0.0.1/tcp/{args.port + index}"]
        command += [f"--peer=127.0.0.1:{args.port}"] if index else [f"--export={folder}/{export}", *creator]
        command += [f"--as={task.names[index]}"] if task.names else []
        with open(folder / f"{index}.log", "a") as log:
            nodes.append(subprocess.Popen([*command, *task.node], stdout=subprocess.PIPE, stderr=log, text=True))
        # Members that have ended would not wait for the creator's node.
        while not index and nodes[0].poll() is None and not is_listening(args.port):
            time.sleep(0.1)
    outputs = [node.communicate(timeout=args.timeout)[0] for node in nodes]
    assert all(node.returncode == 0 for node in nodes), (folder / "0.log").read_text()
    summaries = [json.loads(output.splitlines()[-1]) for output in outputs]
    assert len({summary["state_hash"] for summary in summaries}) == 1, "the models differ"
    if task.length_flag == "--evaluations":
        with open(folder / export / "parameters.csv") as table:
            return 100 * chance([float(row["value"]) for row in csv.DictReader(table)])
    ended = subprocess.run([args.program, "eval", f"--data-dir={folder}/0", "--json", *task.node], check=True, capture_output=True)
    return 100 * float(json.loads(ended.stdout)["accuracy"])


def measure(args: argparse.Namespace, task: Task, seed: int, lengths: list[int]) -> list[float]:
    """The score after each of these runs, of which the later ones are successors."""
    folder = Path("-".join(map(str, lengths)))
    folder.mkdir()
    init = [args.program, "init", f"--seed={seed}", f"--out={folder}/run.toml", f"{task.length_flag}={lengths[0]}"]
    subprocess.run([*init, *task.init], check=True, capture_output=True)
    shutil.copy(folder / "run.toml", folder / "friend.toml")
    scores = [train(args, task, folder, "first", [])]
    for length in lengths[1:]:
        scores.append(train(args, task, folder, "second", ["--train-on", f"{task.length_flag}={length}"]))
    return scores


def main() -> None:
    names = ["digits", "few-probes", "graph", "costly", "head", "black-box"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the whole path of rumormill")
    parser.add_argument("data", type=Path, help="the whole path of a folder with the folders mnist and sst2")
    parser.add_argument("--encoder", default="sentence-transformers/all-MiniLM-L6-v2")
    parser.add_argument("--tasks", choices=names, nargs="+", default=names)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--timeout", type=float, default=1200, help="the seconds after which a run counts as stuck")
    parser.add_argument("--port", type=int, default=7500)
    args = parser.parse_args()
    print("task,seed,one_run,first_third,both_runs")
    for name in args.tasks:
        for seed in args.seeds:
            with tempfile.TemporaryDirectory() as folder:
                os.chdir(folder)
                os.environ.update(XDG_DATA_HOME=folder, OPENBLAS_NUM_THREADS="1")
                task = task_of(name, args, seed)
                third = math.ceil(task.length / 3)
                scores = measure(args, task, seed, [task.length]) + measure(args, task, seed, [third, 2 * third])
            print(name, seed, *(f"{score:.1f}" for score in scores), sep=",", flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["play"]:
        play()
    else:
        main()
