"""Hosts that reach only each other, over slow links. They are network namespaces, so this needs root."""

import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
# Bytes are counted in intervals of this length.
TICK_S = 0.1


def name(host: int) -> str:
    """Several measurements can run at once."""
    return f"rm{os.getpid()}-{host}"


def address(host: int) -> str:
    return f"10.77.0.{10 + host}"


def start(host: int, *command: str, **keys: Any) -> subprocess.Popen[str]:
    return subprocess.Popen(["ip", "netns", "exec", name(host), *command], text=True, **keys)


def limit(host: int, mbit: float) -> None:
    """The uplink has a queue of 100 ms, or of 32 packets if that is more."""
    queue = f"tbf rate {mbit}mbit burst {max(3, int(3 * mbit))}k limit {max(48_000, int(12_500 * mbit))}"
    subprocess.run(f"tc -n {name(host)} qdisc replace dev eth0 root {queue}".split(), check=True)


def route(devices: list[int], delay_s: float, sent: list[Counter[int]]) -> None:
    queue: deque[tuple[float, bytes]] = deque()
    while True:
        for device in select.select(devices, [], [], max(0, queue[0][0] - time.time()) if queue else None)[0]:
            try:
                queue.append((time.time() + delay_s, packet := os.read(device, 1 << 16)))
            except OSError:  # The hosts are gone.
                return
            sent[devices.index(device)][int(time.time() / TICK_S)] += len(packet)
        while queue and queue[0][0] <= time.time():
            packet = queue.popleft()[1]
            if packet[0] >> 4 == 4 and 0 <= packet[19] - 10 < len(devices):
                os.write(devices[packet[19] - 10], packet)


@contextmanager
def hosts(count: int, mbit: float, round_trip_ms: int, mtu: int) -> Iterator[list[Counter[int]]]:
    """Each host sends at most `mbit` per second. Yields the bytes that each has sent, by tick."""
    devices, sent = [os.open("/dev/net/tun", os.O_RDWR) for _ in range(count)], [Counter[int]() for _ in range(count)]
    try:
        for host, device in enumerate(devices):
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name(host).encode(), IFF_TUN_NO_PI))
            for line in (
                f"ip netns add {name(host)}",
                f"ip link set {name(host)} netns {name(host)} name eth0 mtu {mtu} up",
                f"ip -n {name(host)} address add {address(host)}/24 dev eth0",
                f"ip -n {name(host)} link set lo up",
            ):
                subprocess.run(line.split(), check=True)
            limit(host, mbit)
        threading.Thread(target=route, args=(devices, round_trip_ms / 2000, sent), daemon=True).start()
        yield sent
    finally:
        for host in range(count):
            subprocess.run(f"ip netns pids {name(host)} | xargs -r kill -9; ip netns delete {name(host)}", shell=True)
