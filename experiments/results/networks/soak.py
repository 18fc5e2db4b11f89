"""Four homes and a relay in network namespaces, with restarts and broken links. Needs root, `ip` and `nft`.

Usage: soak.py PROGRAM FOLDER MINUTES [FLAGS OF THE NODES]. Prints a line of CSV per node and trouble.
"""

import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

PROGRAM, FOLDER, MINUTES, FLAGS = sys.argv[1], Path(sys.argv[2]), float(sys.argv[3]), sys.argv[4:]
TAG = f"soak{os.getpid()}"
HOMES = "abcd"
SPACES = ["net", "relay", *HOMES, *(home + "r" for home in HOMES)]


def on(host: str, line: str) -> None:
    subprocess.run(["ip", "netns", "exec", TAG + host, "sh", "-ec", line], check=True)


def plug(host: str, number: int) -> None:
    on("net", f"ip link add to{host} type veth peer name wan netns {TAG}{host}; ip link set to{host} master br0 up")
    on(host, f"ip addr add 203.0.113.{number}/24 dev wan; ip link set wan up")


def build() -> None:
    """The router of home `d` chooses random ports. So only the relay reaches it."""
    for space in SPACES:
        subprocess.run(["ip", "netns", "add", TAG + space], check=True)
        on(space, "ip link set lo up")
    on("net", "ip link add br0 type bridge; ip link set br0 up")
    plug("relay", 10)
    for number, home in enumerate(HOMES, 1):
        router, lan = home + "r", f"192.168.{number}"
        plug(router, number)
        on(router, f"ip link add lan type veth peer name eth0 netns {TAG}{home}; sysctl -qw net.ipv4.ip_forward=1")
        on(router, f"ip addr add {lan}.1/24 dev lan; ip link set lan up")
        on(home, f"ip addr add {lan}.2/24 dev eth0; ip link set eth0 up; ip route add default via {lan}.1")
        rules = [
            "add table ip home",
            "add chain ip home out { type nat hook postrouting priority 100; }",
            f"add rule ip home out oifname wan masquerade {'fully-random' if home == 'd' else ''}",
            "add chain ip home self { type filter hook input priority 0; }",
            "add rule ip home self iifname wan drop",
        ]
        on(router, f"nft '{'; '.join(rules)}'")


class Host:
    """A node or the relay."""

    def __init__(self, name: str, *line: str) -> None:
        self.name, self.line, self.written = name, [*line, "--data-dir", name], 0
        self.log = Path(f"{name}.log")
        self.start()

    def start(self) -> None:
        busy = ["nice", "-n", "19"] if self.name == "c" else []
        with self.log.open("a") as log:
            command = ["ip", "netns", "exec", TAG + self.name, *busy, PROGRAM, *self.line]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, how: signal.Signals) -> None:
        self.written += self.counter("io", "write_bytes")
        self.process.send_signal(how)
        self.process.wait()

    def counter(self, file: str, key: str) -> int:
        return int(re.findall(rf"^{key}:\s*(\d+)", Path(f"/proc/{self.process.pid}/{file}").read_text(), re.M)[0])

    def says(self, pattern: str) -> str:
        while not (found := re.search(pattern, self.log.read_text())):
            time.sleep(0.2)
        return found[1]

    def ask(self, *line: str) -> str:
        return subprocess.run([PROGRAM, *line, "--json"], capture_output=True, text=True, check=False).stdout or "{}"

    def sample(self) -> list[object]:
        status = json.loads(self.ask("status", "--data-dir", self.name))
        disk = subprocess.run(["du", "-sb", self.name], capture_output=True, text=True, check=False).stdout.split()[0]
        files = len(os.listdir(f"/proc/{self.process.pid}/fd"))
        written = self.written + self.counter("io", "write_bytes")
        used = [self.counter("status", "VmRSS"), files, disk, self.log.stat().st_size, written]
        direct = sum(not link["relayed"] for link in status.get("neighbors", []))
        return [self.name, status.get("certified"), direct, *used, status.get("bytes_sent_this_month")]


def trouble(relay: Host, nodes: list[Host]) -> str:
    kind, node = random.choice(["kill", "stop", "cut", "relay"]), random.choice(nodes)
    host = relay if kind == "relay" else node
    if kind == "cut":
        on("net", f"ip link set to{node.name}r down; sleep {random.randint(5, 40)}; ip link set to{node.name}r up")
    else:
        host.stop(signal.SIGKILL if kind == "kill" else signal.SIGTERM)
        time.sleep(random.randint(1, 30))
        host.start()
    return f"{kind} {host.name}"


def soak(hosts: list[Host]) -> None:
    hosts.append(relay := Host("relay", "relay"))
    flags = ["--relay", relay.says(r"--relay (\S+),"), *FLAGS]
    hosts.append(Host("a", "share", "--members", "4", "--rounds", "1000000000", *flags))
    ticket = hosts[1].says(r"rumormill join (rumor\S+)")
    hosts.extend(Host(home, "join", ticket, *flags) for home in HOMES[1:])
    nodes, started, last = hosts[1:], time.monotonic(), "none"
    print("seconds,after,node,certified,direct,memory_kb,open_files,disk_bytes,log_bytes,written_bytes,sent_bytes")
    while True:
        time.sleep(40)
        for node in nodes:
            print(round(time.monotonic() - started), last, *node.sample(), sep=",", flush=True)
        if time.monotonic() - started > 60 * MINUTES:
            break
        last = trouble(relay, nodes)
    for node in nodes:
        node.process.send_signal(signal.SIGTERM)
    for node in nodes:
        node.process.wait()
        print(node.name, node.ask("verify", node.name).strip(), file=sys.stderr)


def main() -> None:
    random.seed(1)
    FOLDER.mkdir()
    os.chdir(FOLDER)
    os.environ["XDG_DATA_HOME"] = os.getcwd()
    hosts: list[Host] = []
    try:
        build()
        soak(hosts)
    finally:
        for host in hosts:
            host.process.kill()
        for space in SPACES:
            subprocess.run(["ip", "netns", "del", TAG + space], check=False)


if __name__ == "__main__":
    main()
