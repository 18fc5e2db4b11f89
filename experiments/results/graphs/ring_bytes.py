"""Runs a ring of separate hosts, and prints where their bytes go: python ring_bytes.py PROGRAM HOSTS ROUNDS

All hosts get the first one's address. Linux's `ss` counts the bytes of each TCP connection, with their encryption.
"""

import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import chdir

FIRST_PORT = 7400

# Connections are counted once the hosts have had this time to find their neighbors.
SETTLED_S = 60

SOCKET = re.compile(r"(\S+) +(\S+) +users:.*?pid=(\d+).*\n.*?bytes_sent:(\d+)")


def start(program: str, host: int) -> subprocess.Popen[bytes]:
    command = [program, "node", f"--as={host}", f"--data-dir={host}", "--no-page", "--no-mdns"]
    command += [f"--listen=/ip4/127.0.0.1/tcp/{FIRST_PORT + host}", f"--peer=127.0.0.1:{FIRST_PORT}"]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def connections(hosts: dict[int, int]) -> dict[tuple[int, int, str], int]:
    """The bytes sent so far, by sender, receiver and connection. `hosts` has the host of each process."""
    listing = subprocess.run(["ss", "-tinpH", "state", "established"], check=True, capture_output=True, text=True)
    sockets = [socket for socket in SOCKET.findall(listing.stdout) if int(socket[2]) in hosts]
    ends = {(own, other): hosts[int(process)] for own, other, process, _ in sockets}
    return {
        (ends[own, other], ends[other, own], own + other): int(sent) for own, other, _, sent in sockets if (other, own) in ends
    }


def measure(program: str, count: int, rounds: int) -> None:
    def is_edge(sender: int, receiver: int) -> bool:
        return (sender - receiver) % count in (1, count - 1)

    for command in [
        ["topology", "generate", "ring", f"--nodes={count}", "--out=ring.json"],
        ["init", "--topology=ring.json", "--method=spsa", f"--rounds={rounds}"],
    ]:
        subprocess.run([program, *command], check=True, capture_output=True)
    began_s = time.monotonic()
    nodes = [start(program, host) for host in range(count)]
    sent: dict[tuple[int, int, str], int] = {}
    most_others = 0
    while all(node.poll() is None for node in nodes):
        now = connections({node.pid: host for host, node in enumerate(nodes)})
        sent |= now
        if time.monotonic() > began_s + SETTLED_S:
            others = Counter(sender for sender, receiver, _ in now if not is_edge(sender, receiver))
            most_others = max([most_others, *others.values()])
        time.sleep(1)
    failed = sum(node.wait() != 0 for node in nodes)
    total, on_edges = Counter[int](), Counter[int]()
    for (sender, receiver, _), length in sent.items():
        total[sender] += length
        on_edges[sender] += length if is_edge(sender, receiver) else 0
    least = min(on_edges[host] / total[host] for host in range(1, count))
    print(f"{count} hosts, of which {failed} failed; {time.monotonic() - began_s:.0f} s; {most_others} other connections")
    print(f"along edges: {on_edges[0] / total[0]:.1%} of the first host's {total[0] / 1e6:.1f} MB; others at least {least:.1%}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        measure(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
