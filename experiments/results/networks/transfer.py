"""What a download costs, over loopback on Linux: python transfer.py PROGRAM [MEGABYTES]

A friend fetches a project with one large file, by TCP and by QUIC. This Python needs torch and numpy.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

SCRIPT = Path(__file__).parents[3] / "node/python/examples/own_loop.py"
ADDRESSES = {"TCP": "/ip4/127.0.0.1/tcp/0", "QUIC": "/ip4/127.0.0.1/udp/0/quic-v1"}
Node = subprocess.Popen[str]


def start(folder: Path, address: str, line: str) -> Node:
    command, *flags = line.split()
    words = [os.path.abspath(sys.argv[1]), command, "--no-mdns", "--no-page", "--nat=false", "--listen", address]
    # A uv that fails stands for none, so that nothing is installed.
    path = f"{folder.parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    variables = os.environ | {"XDG_DATA_HOME": f"{folder}-home", "PATH": path}
    folder.mkdir(exist_ok=True)
    pipe, merged = subprocess.PIPE, subprocess.STDOUT
    return subprocess.Popen([*words, *flags], cwd=folder, env=variables, text=True, stdout=pipe, stderr=merged)


def word_after(node: Node, text: str) -> str:
    """Waits for a line with this text."""
    assert node.stdout
    return next(line for line in node.stdout if text in line).split(text)[1].split()[0]


def cpu_seconds(node: Node) -> float:
    ticks = Path(f"/proc/{node.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def measure(top: Path, address: str, megabytes: int) -> list[float]:
    """The CPU seconds of sender and receiver, per 100 MB."""
    (top / "uv").symlink_to("/bin/false")
    (top / "a").mkdir()
    shutil.copy(SCRIPT, top / "a")
    (top / "a/data.bin").write_bytes(os.urandom(megabytes * 10**6))
    share = "share --with-code --include own_loop.py --include data.bin --max-steps 20 -- python own_loop.py"
    nodes = [start(top / "a", address, share)]
    try:
        ticket, trust = word_after(nodes[0], "rumormill join "), word_after(nodes[0], "--trust ")
        nodes.append(start(top / "b", address, f"join {ticket} --trust {trust}"))
        word_after(nodes[1], "fetching ")
        before = [cpu_seconds(node) for node in nodes]
        word_after(nodes[1], "the script runs in ")
        return [(cpu_seconds(node) - then) * 100 / megabytes for node, then in zip(nodes, before, strict=True)]
    finally:
        for node in nodes:
            node.kill()
            node.wait()


for name, address in ADDRESSES.items():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as top:
        sender, receiver = measure(Path(top), address, int(sys.argv[2]) if sys.argv[2:] else 300)
    print(f"{name}: {sender:.2f} CPU seconds per 100 MB at the sender, {receiver:.2f} at the receiver")
