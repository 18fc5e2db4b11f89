"""A script that speaks protocol 2 on Linux or macOS, without any package. It fits a straight line to points of its own.

rumormill local --max-steps 200 -- python3 own_loop.py
"""

import json
import os
import random
import socket
from array import array
from typing import Any

connection = socket.socket(socket.AF_UNIX)
connection.connect(os.environ["RUMORMILL_SOCKET"])
orders = connection.makefile()


def say(what: str, **keys: Any) -> Any:
    """Sends a line, and returns the node's next order."""
    connection.sendall(json.dumps({"say": what, **keys}).encode() + b"\n")
    return json.loads(orders.readline())


order = say("model", protocol=2, tensors=[["line", [2]]])
file = os.open(order["file"], os.O_RDWR)
os.pwrite(file, array("f", [0, 0]), 0)
order = say("opened")
while order["do"] == "train":
    slope, height = first = array("f", os.pread(file, 8, 0))
    for _ in range(order["steps"]):
        x = random.uniform(-1, 1)
        error = slope * x + height - (3 * x + 1)
        slope, height = slope - 0.2 * error * x, height - 0.2 * error
    os.pwrite(file, array("f", [slope - first[0], height - first[1]]), 0)
    order = say("trained", steps=order["steps"], loss=error**2)
slope, height = array("f", os.pread(file, 8, 4 * order["offset"]))
print(f"y = {slope:.1f} x + {height:.1f}")
