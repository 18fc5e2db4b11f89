"""Members train the GPT example by the clock, each on a host of its own: python race.py PROGRAM TEXT

Each step is padded to a fixed time, as if a GPU took it. So a few cores serve all members. It needs root and `ping`.
"""

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import hosts

EXAMPLE = Path(__file__).parents[3] / "node/python/examples/gpt.py"
LOOP, STEP = "for step in range(args.steps):", "    optimizer.step()\n"
# Time beyond the padding is spent in `step`. A member that falls behind on a busy core makes up for it later.
PADDED = """    due = max(due, time.monotonic() - 3 * {step_s}) + {step_s}
    time.sleep(max(0, due - time.monotonic()))
    before = time.monotonic()
    optimizer.step()
    stall = time.monotonic() - before
    stalls.append(stall)
    due += stall * (stall > {step_s} / 4)
    if step == 0:
        print("began", flush=True)
"""
END = 'print(f"longest step() {max(stalls[1:-1]):.2f} s, all {sum(stalls[1:]):.1f} s")\n'

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program")
parser.add_argument("text")
for name, default, meaning in [
    ("members", 4, "their number"),
    ("steps", 1000, "the length of the script's schedule"),
    ("seed", 1, "of the first weights and of the run"),
    ("step-s", 0.5, "the time of a step"),
    ("mbit", 0.5, "each host's uplink"),
    ("round-trip-ms", 40, "between two hosts"),
    ("flags", "", "more flags of `rumormill share`"),
    ("script", "", "more flags of the script"),
]:
    parser.add_argument(f"--{name}", type=type(default), default=default, help=meaning)
args = parser.parse_args()
members = args.members


def start(member: int, folder: str, *before: str) -> subprocess.Popen[str]:
    padded = PADDED.format(step_s=args.step_s)
    source = EXAMPLE.read_text().replace(LOOP, f"due, stalls = 0, []\n{LOOP}").replace(STEP, padded)
    Path(folder, f"{member}.py").write_text(source + END)
    # A GPU would take these steps, so they must not delay the nodes.
    script = [
        "nice",
        sys.executable,
        f"{folder}/{member}.py",
        args.text,
        f"--steps={args.steps}",
        f"--seed={args.seed}",
    ]
    variables = os.environ | {"OMP_NUM_THREADS": "1"}
    return hosts.start(member, *before, *script, *args.script.split(), env=variables, stdout=subprocess.PIPE)


def start_nodes(folder: str) -> list[subprocess.Popen[str]]:
    def own(member: int) -> list[str]:
        address = f"{hosts.address(member)}:4001"
        return [f"--listen={address}", f"--announce={address}", f"--data-dir={folder}/{member}", "--"]

    run = [f"--run={folder}/run.toml", f"--max-steps={args.steps}", f"--members={members}", f"--seed={args.seed}"]
    first = start(0, folder, args.program, "share", *run, "--no-stay", *args.flags.split(), *own(0))
    assert first.stdout
    join = first.stdout.readline().split()[1:] if members > 1 else []
    return [first, *(start(member, folder, args.program, *join, *own(member)) for member in range(1, members))]


with tempfile.TemporaryDirectory() as folder, hosts.hosts(members, 100, args.round_trip_ms, 1500) as sent:
    scripts = start_nodes(folder)
    assert scripts[0].stdout
    next(line for line in scripts[0].stdout if line == "began\n")
    # The time and the bytes count from the first step, after friends have fetched the first weights.
    for host in range(members):
        hosts.limit(host, args.mbit)
    began = int(time.time() / hosts.TICK_S)
    pings = hosts.start(0, "ping", "-i0.7", hosts.address(1), stdout=subprocess.PIPE) if members > 1 else None
    for member, script in enumerate(scripts):
        said = ", ".join(
            re.findall("^(?:held-out loss|longest step).*", script.stdout and script.stdout.read() or "", re.M)
        )
        megabytes = sum(count for tick, count in sent[member].items() if tick >= began) / 1e6
        print(f"member {member}: {said}, {megabytes:.1f} MB sent", flush=True)
    if pings:
        pings.send_signal(signal.SIGINT)
        trips = sorted(map(float, re.findall(r"time=([\d.]+)", pings.communicate()[0])))
        print(f"other traffic, round trip: median {trips[len(trips) // 2]} ms, 95 % {trips[len(trips) * 19 // 20]} ms")
