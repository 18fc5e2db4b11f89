"""Runs the scripts of `kinds.py`, alone and as members: python worth.py PROGRAM DATA RUN ...

A run is KIND,MEMBERS,RULE,LENGTH,BATCHES,SEED. No members means the script alone. RULE is `on` for steps that are
always orthogonalized, `off` for none, or `default`. LENGTH multiplies the kind's steps, and BATCHES its minibatch. Each
run is printed with its held-out loss and its seconds.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import DEVNULL, PIPE

# The steps of each kind, the seconds to which a step is padded, and the uplink in kB/s. As in `race.py`, that carries
# a third of a bit per parameter and step.
PACES = {
    "gpt": (600, 0.12, 36),
    "code": (600, 0.12, 36),
    "muon": (300, 0.2, 22),
    "lstm": (400, 0.12, 36),
    "resnet": (500, 0.12, 26),
    "shards": (600, 0.06, 66),
    "vae": (600, 0.08, 160),
    "tune": (72, 2.5, 170),
    "lora": (100, 0.8, 16),
    "ppo": (480, 0.05, 20),
}
RULES = {"on": ["--orthogonalize"], "off": ["--no-orthogonalize"], "default": []}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program")
parser.add_argument("data")
parser.add_argument("runs", nargs="+")
parser.add_argument("--at-once", type=int, default=2)
parser.add_argument("--flags", default="", help="more flags of `rumormill share`")
parser.add_argument("--rate", help="the learning rate, instead of the kind's")
parser.add_argument("--fit", help="other fitted numbers of the run, such as: lookahead=0,period_min=8")
parser.add_argument("--uplink", type=int, help="in kB/s, instead of the kind's")
parser.add_argument("--logs", type=Path, help="a folder for what the first member's node says")
args = parser.parse_args()


def measure(run: str) -> None:
    kind, members, rule, length, batches, seed = run.split(",")
    count, (steps, step_s, uplink) = int(members), PACES[kind]
    script = [sys.executable, str(Path(__file__).with_name("kinds.py")), kind, args.data, f"--seed={seed}"]
    script += [f"--steps={round(float(length) * steps)}", f"--batches={batches}"]
    if args.rate:
        script.append(f"--rate={args.rate}")
    if count:
        # Many members share few cores.
        script += [f"--step-s={step_s * max(1, count / 4)}", f"--members={count}"]
        said = together(count, [f"--seed={seed}"], RULES[rule], args.uplink or uplink, script)
    else:
        said = subprocess.run(script, stdout=PIPE, stderr=subprocess.STDOUT, text=True).stdout
    if args.logs:
        (args.logs / run).write_text(said)
    figures = [re.findall(rf"^{name} ([\d.]+)", said, re.MULTILINE) for name in ("held-out loss", "seconds")]
    print(",".join([run, *("".join(found[-1:]) for found in figures)]), flush=True)


def write_run(file: Path, flags: list[str], script: list[str]) -> None:
    """Writes a run's file with the numbers of `--fit`."""
    init = [args.program, "init", f"--out={file}", *flags, "--", *script]
    subprocess.run(init, stdout=DEVNULL, stderr=DEVNULL, check=True)
    text = file.read_text()
    (usual,) = re.findall(r"fit = \{(.*?)\}", text)
    fit = dict(re.findall(r"(\w+) ?= ?([^, ]+)", f"{usual},{args.fit}"))
    table = ", ".join(f"{key} = {value}" for key, value in fit.items())
    file.write_text(text.replace(usual, table))


def together(count: int, flags: list[str], rule: list[str], uplink: int, script: list[str]) -> str:
    """What the first member and its node say."""

    def own(member: int, *command: str) -> list[str]:
        node = ["--no-page", "--no-mdns", "--listen=127.0.0.1:0", f"--data-dir={folder}/{member}"]
        program = ["env", f"XDG_DATA_HOME={folder}", args.program, *command]
        return [*program, *node, *rule, f"--up-limit={uplink}kB/s", "--", "nice", *script, f"--member={member}"]

    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "w+") as log:
        flags = [f"--members={count}", *flags, *args.flags.split()]
        if args.fit:
            write_run(Path(folder, "run.toml"), [*flags, *rule], script)
        share = ["share", f"--run={folder}/run.toml", "--no-stay", *flags]
        first = subprocess.Popen(own(0, *share), stdout=PIPE, stderr=log, text=True)
        assert first.stdout
        join = first.stdout.readline().split()[1:]
        friends = [subprocess.Popen(own(at, *join), stdout=DEVNULL, stderr=DEVNULL) for at in range(1, count)]
        said = first.communicate()[0]
        for friend in friends:
            friend.terminate()
            friend.wait()
        log.seek(0)
        return log.read() + said


with ThreadPoolExecutor(args.at_once) as pool:
    list(pool.map(measure, args.runs))
