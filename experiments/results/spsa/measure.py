"""Measures runs over real sockets, and prints a line of CSV for each case and seed."""

import argparse
import csv
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from contextlib import nullcontext
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent / "pytorch"))
import hosts

LIARS = "--method spsa --nodes 7 --faulty 2:sign-flip"
MNIST = "--method spsa --data {mnist} --model mlp:32"
PLAIN_PROBES = "--method subspace --gradient probe --selection nna --rates optimal"

# The flags of `local`.
LOCAL = {
    "plain": "",
    "digits": LIARS,
    "mnist": f"{MNIST} --nodes 7 --seconds 60",
    "two": "--method spsa --nodes 2",
    "three": "--method spsa --nodes 3",
    "many": "--method spsa --nodes 64 --rounds 200",
    "two-plain-probes": f"{PLAIN_PROBES} --nodes 2",
    "three-plain-probes": f"{PLAIN_PROBES} --nodes 3",
    "many-plain-probes": f"{PLAIN_PROBES} --nodes 64 --rounds 200",
    "short": "--method spsa --nodes 7 --rounds 400 --batch 16",
    "long": "--method spsa --nodes 7 --rounds 4000 --batch 16",
}

# The flags of `init`, the number of liars, and whether links are slow. Seven nodes then form a ring.
SEPARATE = {
    "digits-nodes": ("--method spsa --lab", 2, False),
    "mnist-nodes": (f"{MNIST} --seconds 60", 0, False),
    "digits-slow": ("--method spsa --lab", 2, True),
    "digits-slow-timed": ("--method spsa --lab --seconds 105", 2, True),
    "digits-slow-short": ("--method spsa --lab --seconds 42", 2, True),
}

COLUMNS = "case seed accuracy rounds seconds cpu_s probes bytes_per_probe memory_mb sent_mb said_s said_memory_mb said_sent_mb"

Row = dict[str, Any]


def announced(log: str) -> Row:
    """The cost that `local` has announced."""
    found = re.search(r"this (?:takes \w+ (?:most )?(?:(\d+) min )?(?:(\d+) s )?and )?needs about (\d+) MB.* ([\d.]+) MB", log)
    if found is None:
        return {}
    minutes, seconds, memory, sent = found.groups()
    return {"said_s": 60 * int(minutes or 0) + int(seconds or 0) or "", "said_memory_mb": memory, "said_sent_mb": sent}


def measured(nodes: list[Row], began: float, usages: list[Any]) -> Row:
    """The figures of a run, from the summaries of its honest nodes and the usage of its processes."""
    assert len({node["state_hash"] for node in nodes}) == 1, "the models differ"
    return {
        "accuracy": nodes[0]["accuracy"],
        "rounds": nodes[0]["round"],
        "seconds": round(time.monotonic() - began, 1),
        "cpu_s": round(sum(usage.ru_utime + usage.ru_stime for usage in usages), 1),
        "memory_mb": round(sum(usage.ru_maxrss for usage in usages) * 1024 / 1e6),
        "sent_mb": round(sum(node["bytes_out"] for node in nodes) / len(nodes) / 1e6, 1),
    }


def finish(process: subprocess.Popen[str]) -> tuple[Row, Any]:
    """The summary of a command, and what its process has used."""
    assert process.stdout is not None
    summary = json.loads(process.stdout.read())
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, status
    return summary, usage


def local(program: str, flags: list[str]) -> Row:
    began = time.monotonic()
    with open("log", "w") as log:
        command = [program, "local", "--json", "--no-page", *flags]
        summary, usage = finish(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
    return {
        **measured([node for node in summary["per_node"] if not node["faulty"]], began, [usage]),
        **announced(Path("log").read_text()),
        "probes": summary["probes"],
        "bytes_per_probe": round(summary["wire"]["transport_bytes_per_gradient"], 2),
    }


def separate(program: str, flags: list[str], liars: int, is_slow: bool) -> Row:
    """Each node is a process with its log on disk. A slow link has 50 ms each way, and 1 Mbit/s."""
    began = time.monotonic()
    subprocess.run([program, "init", "--members=7", *flags], check=True, capture_output=True)
    Path("liar.toml").write_text(Path("run.toml").read_text() + '\n[faults]\nkind = "sign-flip"\n')
    addresses = [f"/ip4/{hosts.address(node) if is_slow else '127.0.0.1'}/tcp/{7400 + node}" for node in range(7)]
    ids = [subprocess.check_output([program, "id", f"--data-dir={node}"], text=True).split()[2] for node in range(7)]
    peers = [f"--peer={address}/p2p/{peer_id}" for address, peer_id in zip(addresses, ids, strict=True)]
    with hosts.hosts(7, mbit=2, round_trip_ms=100, mtu=1500) if is_slow else nullcontext(), open("log", "w") as log:
        processes = []
        for node, address in enumerate(addresses):
            command = ["ip", "netns", "exec", hosts.name(node)] if is_slow else []
            command += [program, "node", "--json", "--no-page", "--no-mdns", f"--data-dir={node}", f"--listen={address}"]
            command += ["--only-peers", peers[node - 1], peers[(node + 1) % 7]]
            command += ["--run=liar.toml"] if node >= 7 - liars else []
            processes.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
        nodes, usages = zip(*map(finish, processes), strict=True)
        row = measured(list(nodes[: 7 - liars]), began, list(usages))
    sent = sum(node["transport_bytes_out"] for node in nodes)
    accepted = sum(node["accepted"] for node in nodes)
    return {**row, "probes": sum(node["probes"] for node in nodes), "bytes_per_probe": round(sent / accepted, 2)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath, help="the path of rumormill")
    parser.add_argument("cases", nargs="+", choices=[*LOCAL, *SEPARATE])
    parser.add_argument("--mnist", type=os.path.abspath, help="a folder with MNIST's four files")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--traces", type=os.path.abspath, help="a folder for the curves of `local`")
    args = parser.parse_args()
    table = csv.DictWriter(sys.stdout, COLUMNS.split(), lineterminator="\n")
    table.writeheader()
    for seed in args.seeds:
        for case in args.cases:
            words, liars, is_slow = SEPARATE.get(case) or (LOCAL[case], 0, False)
            flags = [*(word.format(mnist=args.mnist) for word in words.split()), f"--seed={seed}"]
            with tempfile.TemporaryDirectory() as folder:
                os.chdir(folder)
                os.environ["XDG_DATA_HOME"] = folder
                if case in SEPARATE:
                    row = separate(args.program, flags, liars, is_slow)
                else:
                    row = local(args.program, flags + ([f"--trace={args.traces}/{case}-{seed}.csv"] if args.traces else []))
            table.writerow({"case": case, "seed": seed, **row})
            sys.stdout.flush()


if __name__ == "__main__":
    main()
