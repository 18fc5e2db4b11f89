"""Measures the CPU time that a node needs for a round of the digits, as one of separate processes. Prints CSV.

Two lengths are run, and their difference leaves out the start and the end.
"""

import argparse
import json
import os
import resource
import subprocess
import tempfile

SHORT = 160
LONG = 480


def run(program: str, members: int, rounds: int) -> list[float]:
    """The CPU milliseconds, the probes and the sent bytes of a mean node."""
    command = [program, "local", "--processes", "--method=spsa", "--family=exponential", "--json", "--no-page"]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with tempfile.TemporaryDirectory() as folder:
        flags = [f"--nodes={members}", f"--rounds={rounds}"]
        ended = subprocess.run([*command, *flags], env={**os.environ, "XDG_DATA_HOME": folder}, check=True, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_ms = 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
    nodes = json.loads(ended.stdout)["per_node"]
    return [total / members for total in (cpu_ms, sum(it["probes"] for it in nodes), sum(it["bytes_out"] for it in nodes))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--members", type=int, nargs="+", default=[4, 7, 16, 32, 64])
    args = parser.parse_args()
    print("members,cpu_ms_per_round,probes_per_round,bytes_per_round")
    for members in args.members:
        short, long = (run(args.program, members, rounds) for rounds in (SHORT, LONG))
        cpu_ms, probes, sent = ((more - less) / (LONG - SHORT) for less, more in zip(short, long, strict=True))
        print(f"{members},{cpu_ms:.2f},{probes:.0f},{sent:.0f}", flush=True)


if __name__ == "__main__":
    main()
