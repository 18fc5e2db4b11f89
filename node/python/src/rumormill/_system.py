"""What differs between Windows and other systems: channels to a node, its process, and the memory of the weights."""

import mmap
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from typing import Any

# How `start_node` reads the node's lines.
PIPES: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "encoding": "utf-8", "errors": "replace"}


def map_weights(name: str, memory: int | None) -> mmap.mmap:
    """Maps a file, or POSIX shared memory of so many bytes."""
    if memory is None:
        with open(name, "r+b") as file:
            return mmap.mmap(file.fileno(), 0)
    # `multiprocessing.shared_memory` would start a process that removes the name a second time.
    descriptor = __import__("_posixshmem").shm_open(name, os.O_RDWR, 0o600)
    try:
        return mmap.mmap(descriptor, memory)
    finally:
        os.close(descriptor)


if sys.platform == "win32":
    import secrets
    import time
    from contextlib import suppress

    PROGRAM = "rumormill.exe"
    # Bytes in each of a channel's two secrets. The manual's page on program protocols has the handshake.
    SECRET_LEN = 32

    class Channel(socket.socket):
        """Windows does not interrupt a blocked read for Ctrl-C, so this socket waits in short turns."""

        def __init__(self, connected: socket.socket) -> None:
            super().__init__(fileno=connected.detach())
            self.settimeout(None)
            self.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def wait(self) -> None:
            began = time.monotonic()
            while not select.select([self], [], [], 0.2)[0]:
                if (limit := self.gettimeout()) is not None and time.monotonic() - began > limit:
                    raise TimeoutError("timed out")

        def recv(self, *args: Any) -> bytes:
            self.wait()
            return super().recv(*args)

        def recv_into(self, *args: Any, **keys: Any) -> int:
            self.wait()
            return super().recv_into(*args, **keys)

        def hears(self, secret: bytes) -> bool:
            heard = b""
            with suppress(OSError):
                while len(heard) < SECRET_LEN and (more := self.recv(SECRET_LEN - len(heard))):
                    heard += more
            return secrets.compare_digest(heard, secret)

    def connect(path: str) -> socket.socket:
        with open(path) as file:
            port, knock, answer = file.read().split()
        channel = Channel(socket.create_connection(("127.0.0.1", int(port))))
        channel.sendall(bytes.fromhex(knock))
        if not channel.hears(bytes.fromhex(answer)):
            channel.close()
            raise ConnectionRefusedError(path)
        return channel

    def watch(connection: socket.socket) -> Callable[[], object]:
        return lambda: select.select([connection], [], [], 0)[0]

    def start_node(words: list[str], variables: dict[str, str]) -> tuple[subprocess.Popen[str], socket.socket]:
        knock, answer = secrets.token_bytes(SECRET_LEN), secrets.token_bytes(SECRET_LEN)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            variables = variables | {"RUMORMILL_PARENT": f"{listener.getsockname()[1]} {knock.hex()} {answer.hex()}"}
            flags = subprocess.CREATE_NEW_PROCESS_GROUP
            node = subprocess.Popen(words, env=variables, stdin=subprocess.DEVNULL, creationflags=flags, **PIPES)
            while node.poll() is None:
                if select.select([listener], [], [], 0.2)[0]:
                    channel = Channel(listener.accept()[0])
                    channel.settimeout(2)
                    if channel.hears(knock):
                        channel.settimeout(None)
                        channel.sendall(answer)
                        return node, channel
                    channel.close()
        # The node has ended, and its lines say why.
        ended, theirs = socket.socketpair()
        theirs.close()
        return node, ended

    def interrupt(node: subprocess.Popen[str]) -> None:
        # This needs a console. Without one, the second interrupt ends the node.
        with suppress(OSError):
            node.send_signal(signal.CTRL_BREAK_EVENT)

else:
    PROGRAM = "rumormill"

    def connect(path: str) -> socket.socket:
        """Connects to the node that has started this script."""
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(path)
        return connection

    def watch(connection: socket.socket) -> Callable[[], object]:
        """A function that tells whether the connection has bytes to read."""
        news = select.poll()
        news.register(connection, select.POLLIN)
        return lambda: news.poll(0)

    def start_node(words: list[str], variables: dict[str, str]) -> tuple[subprocess.Popen[str], socket.socket]:
        """Starts a node that is connected to this process. Only `interrupt` gives it Ctrl-C, also in a terminal."""
        connection, theirs = socket.socketpair()
        # `socket.setdefaulttimeout` makes both ends non-blocking.
        connection.settimeout(None)
        theirs.settimeout(None)
        with theirs:
            node = subprocess.Popen(words, env=variables, stdin=theirs.fileno(), start_new_session=True, **PIPES)
        return node, connection

    def interrupt(node: subprocess.Popen[str]) -> None:
        node.send_signal(signal.SIGINT)
