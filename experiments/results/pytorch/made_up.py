"""A script whose updates are noise, with next to no memory of its own: python made_up.py MILLIONS SECONDS_PER_STEP"""

import json
import os
import socket
import sys
import time
from typing import Any

import numpy as np

PIECE = 1_000_000
pieces, step_s = int(sys.argv[1]), float(sys.argv[2])
noise = np.random.default_rng().standard_normal(2 * PIECE, np.float32) / 1000
connection = socket.socket(socket.AF_UNIX)
connection.connect(os.environ["RUMORMILL_SOCKET"])
orders = connection.makefile()


def say(what: str, **keys: Any) -> Any:
    connection.sendall(json.dumps({"say": what, **keys}).encode() + b"\n")
    return json.loads(orders.readline())


def write() -> None:
    for piece, first in enumerate(np.random.randint(PIECE, size=pieces)):
        os.pwrite(file, noise[first : first + PIECE].data, 4 * PIECE * piece)


order = say("model", protocol=2, tensors=[[str(piece), [PIECE]] for piece in range(pieces)])
file = os.open(order["file"], os.O_RDWR)
write()
order = say("opened")
while order["do"] == "train":
    time.sleep(order["steps"] * step_s)
    write()
    order = say("trained", steps=order["steps"], seconds=order["steps"] * step_s)
