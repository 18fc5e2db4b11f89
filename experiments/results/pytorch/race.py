"""Members train the GPT example by the clock, each on a host of its own: python race.py TOOL TEXT

TOOL is alone, torchft, or the path of a rumormill program. Each step is padded to a fixed time, as
if a GPU took it. So a few cores serve all members. It needs root and `ping`.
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
TORCHFT = """
import socket, torchft, torchft.coordination, torchft.local_sgd
if {member} == 0:
    lighthouse = torchft.coordination.LighthouseServer(bind="10.77.0.10:29510", min_replicas={members})
address, patience = "10.77.0.1{member}", __import__("datetime").timedelta(seconds=600)
socket.gethostname = lambda: address
store = torch.distributed.TCPStore(address, 29500, is_master=True, wait_for_workers=False)
manager = torchft.Manager(
    torchft.ProcessGroupGloo(patience), lambda state: None, dict, {members}, use_async_quorum=False, rank=0,
    world_size=1, store_addr=address, store_port=29500, lighthouse_addr="http://10.77.0.10:29510",
    replica_id="{member}", hostname=address, init_sync=False, timeout=patience, quorum_timeout=patience,
)
blocks = list(model.layers)
parts = [[model.letters, model.places, blocks[0]], [blocks[1]], [blocks[2]], blocks[3:]]
parts = [nn.ModuleList(part) for part in parts]
outer = [torch.optim.SGD(part.parameters(), {outer}, nesterov=True) for part in parts]
torchft.local_sgd.DiLoCo(
    manager, parts, optimizer, outer, {every}, pin_memory=False, fragment_sync_delay={every} // 4 - 1,
    fragment_update_alpha={alpha},
).__enter__()
torch.manual_seed(100 + {member})
"""

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("tool")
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
    ("slowdown", 1, "the last member's steps take this many times as long"),
    ("liars", 0, "so many of the last members climb the loss"),
    ("outage", "", "HOSTS,FROM,TO: the first HOSTS reach nobody, from one second of the run to another"),
    ("batches", 1, "alone: the minibatches of a step, as in data-parallel training with so many machines"),
    ("every", 400, "torchft: the steps between two exchanges of a fragment"),
    ("outer", "0.8, 0.7", "torchft: the outer learning rate and momentum"),
    ("alpha", 0.5, "torchft: the part of its own weights that a member keeps"),
]:
    parser.add_argument(f"--{name}", type=type(default), default=default, help=meaning)
args = parser.parse_args()
members = 1 if args.tool == "alone" else args.members


def start(member: int, folder: str, *before: str) -> subprocess.Popen[str]:
    setup = TORCHFT.format(**vars(args), member=member) if args.tool == "torchft" else ""
    # One machine need not wait: its time follows from its steps.
    alone_s = args.step_s * (args.tool == "alone")
    padded = PADDED.format(step_s=args.step_s * (args.slowdown if member == members - 1 else 1) - alone_s)
    source = EXAMPLE.read_text().replace(LOOP, f"{setup}due, stalls = 0, []\n{LOOP}").replace(STEP, padded)
    source = source.replace("(BATCH,)", f"({args.batches} * BATCH,)")
    if member >= members - args.liars:
        source = source.replace("loss.backward()", "(-loss).backward()")
    if args.slowdown > 1 and member == members - 1:
        source = source.replace(LOOP, f"{LOOP}\n    if step and rumormill.member().is_finished: break")
        source = source.replace("import torch\n", "import rumormill, torch\n")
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
    variables = os.environ | {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "eth0"}
    return hosts.start(member, *before, *script, *args.script.split(), env=variables, stdout=subprocess.PIPE)


def start_nodes(folder: str) -> list[subprocess.Popen[str]]:
    def own(member: int) -> list[str]:
        address = f"{hosts.address(member)}:4001"
        return [f"--listen={address}", f"--announce={address}", f"--data-dir={folder}/{member}", "--"]

    run = [f"--run={folder}/run.toml", f"--max-steps={args.steps}", f"--members={members}", f"--seed={args.seed}"]
    first = start(0, folder, args.tool, "share", *run, "--no-stay", *args.flags.split(), *own(0))
    assert first.stdout
    join = first.stdout.readline().split()[1:] if members > 1 else []
    return [first, *(start(member, folder, args.tool, *join, *own(member)) for member in range(1, members))]


with tempfile.TemporaryDirectory() as folder, hosts.hosts(members, 100, args.round_trip_ms, 1500) as sent:
    is_ours = args.tool not in ("alone", "torchft")
    scripts = start_nodes(folder) if is_ours else [start(member, folder) for member in range(members)]
    assert scripts[0].stdout
    next(line for line in scripts[0].stdout if line == "began\n")
    # The time and the bytes count from the first step, after friends have fetched the first weights.
    for host in range(members):
        hosts.limit(host, args.mbit)
    began = int(time.time() / hosts.TICK_S)
    pings = hosts.start(0, "ping", "-i0.7", hosts.address(1), stdout=subprocess.PIPE) if members > 1 else None
    if args.outage:
        count, *times = map(int, args.outage.split(","))
        for wait_s, verb in (times[0], "add"), (times[1] - times[0], "delete"):
            time.sleep(wait_s)
            for host in range(count):
                hosts.start(host, "ip", "route", verb, "blackhole", "10.77.0.0/25").wait()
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
