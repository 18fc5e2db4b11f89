"""Gives `with rumormill.together(...)` a played node, so that a test of its hooks has one outcome."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from played import PLAYER
from played_clock import STEP_S, Clock, PlayedLink
from rumormill import _system, _together
from rumormill._command import arguments
from torch.optim.optimizer import register_optimizer_step_pre_hook

# The keywords that shape a run. The others are about sockets, and a played node has none.
OF_RUN = ("max_steps", "local_steps", "group")


@contextmanager
def played_node(command, flags, *_):
    """Stands in for `_command.Node`, with a run of one member."""
    assert command == "share" and flags["members"] == 1
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        words = [PLAYER, folder, "1", *arguments({name: flags.get(name) for name in OF_RUN})]
        player = stack.enter_context(subprocess.Popen(words, stdout=subprocess.PIPE, text=True))
        stack.callback(player.kill)
        player.stdout.readline()
        clock = Clock(stack.enter_context(_system.connect(str(folder / "0.socket"))))
        connection = stack.enter_context(_system.connect(str(folder / "0.socket")))
        stack.enter_context(mock.patch.object(_together, "Link", lambda *_: PlayedLink(connection, clock)))
        stack.enter_context(simulated_time(clock))
        yield SimpleNamespace(connection=connection, failure=None)
        clock.connection.shutdown(socket.SHUT_RDWR)
        assert player.wait() == 0
        os.makedirs(flags["export"], exist_ok=True)
        shutil.copy(folder / "model.safetensors", flags["export"])


@contextmanager
def simulated_time(clock):
    """Only the package gets this clock. The test runner keeps the real one."""
    simulated = SimpleNamespace(**vars(time) | dict.fromkeys(["monotonic", "thread_time"], lambda: clock.now))
    with ExitStack() as stack:
        for name, module in list(sys.modules.items()):
            if name.startswith("rumormill.") and hasattr(module, "time"):
                stack.enter_context(mock.patch.object(module, "time", simulated))
        stack.callback(register_optimizer_step_pre_hook(lambda *_: clock.sleep(STEP_S)).remove)
        yield
