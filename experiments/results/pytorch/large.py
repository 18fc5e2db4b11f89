"""Four nodes and a late one with made-up updates, over links of 100 Mbit/s and 50 ms: python large.py MILLIONS ROUNDS

One node is killed in round 6, and started again. The late one comes in round 18. Run it in an empty folder.
"""

import json
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from hosts import TICK_S, address, hosts, start

millions, rounds = map(int, sys.argv[1:])
script = ["--", sys.executable, str(Path(__file__).with_name("made_up.py")), str(millions), "1"]


def node(host: int, *flags: str) -> subprocess.Popen[str]:
    peers = [f"--peer={address(other)}:4001" for other in range(4) if other != host]
    command = ["rumormill", "node", "--json", f"--data-dir={host}", f"--listen={address(host)}:4001", *peers, *flags]
    with open(f"{host}.log", "a") as log:
        return start(host, *command, *script, stdout=subprocess.PIPE, stderr=log)


def fullness(sent: Counter[int], end: int) -> list[float]:
    """The part of the rate that each burst of two megabytes or more has used. Half a second of silence ends one."""
    bursts: list[list[int]] = []
    for tick in sorted(tick for tick in sent if sent[tick] > 20_000 and tick < end):
        if not bursts or (tick - bursts[-1][-1]) * TICK_S > 0.5:
            bursts.append([])
        bursts[-1].append(tick)
    sizes = [(sum(sent[tick] for tick in burst), max(1, burst[-1] - burst[0]) * TICK_S) for burst in bursts]
    return [size / seconds / 12.5e6 for size, seconds in sizes if size > 2e6]


settings = ["--members=4", f"--max-steps={5 * rounds}", "--local-steps=5", "--group=32"]
subprocess.run(["rumormill", "init", *settings, *script], check=True)
with hosts(5, 100, 50, 9000) as sent:
    nodes, peaks, disk = {host: node(host) for host in range(4)}, Counter[int](), {}
    was_killed, late_at = False, 1 << 62
    while any(process.poll() is None for process in nodes.values()):
        time.sleep(1)
        for host, process in nodes.items():
            with suppress(OSError, IndexError):
                peak = Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]
                peaks[host] = max(peaks[host], 1024 * int(peak))
        status = subprocess.run(["rumormill", "status", "--json", "--data-dir=0"], capture_output=True).stdout
        done = json.loads(status or "{}").get("round", 0)
        disk[done] = int(subprocess.run(["du", "-sm", "0"], capture_output=True).stdout[:-3] or 0)
        if done >= 6 and not was_killed:
            nodes[3].kill()
            nodes[3].wait()
            nodes[3], was_killed = node(3), True
        if done >= 18 and 4 not in nodes:
            nodes[4], late_at = node(4, "--catch-up=checkpoint"), int(time.time() / TICK_S)
    for host, process in nodes.items():
        result, parts = json.loads(process.communicate()[0]), sorted(fullness(sent[host], late_at)) or [0]
        print(
            f"node {host}: model {result['state_hash'][:8]}, {result['passes']['backward']} steps,",
            f"{peaks[host] / millions / 1e6 + 4:.1f} bytes per parameter with the file,",
            f"link {parts[len(parts) // 2]:.0%} full in its median burst, {parts[0]:.0%} in the worst",
        )
    print("MB on the first node's disk, by round:", disk)
