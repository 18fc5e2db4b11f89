"""A script's side of `tests/played_nodes`: the package's real hooks, with a simulated clock.

Only the fork server of `played.py` imports this file. It loads PyTorch once, and each script is a fork of it.
"""

import atexit
import gc
import os
import random
import runpy
import sys
import threading
import time
from concurrent.futures import Future

from rumormill import _hook_optimizers

# The command's `sitecustomize` does the same, before a script imports PyTorch.
sys.meta_path.insert(0, _hook_optimizers.Finder())

import numpy  # noqa: E402
import torch  # noqa: E402
import torch._dynamo  # noqa: E402  (Each optimizer imports it, which takes seconds.)
from played_clock import STEP_S, Clock, PlayedLink  # noqa: E402
from rumormill import _launched, _system  # noqa: E402
from torch.optim.optimizer import register_optimizer_step_pre_hook  # noqa: E402

gc.freeze()


def run(arguments, seed):
    """Does what `python ARGUMENTS` does behind the command."""
    clock = Clock(_system.connect(os.environ["RUMORMILL_SOCKET"]))
    connection = _system.connect(os.environ["RUMORMILL_SOCKET"])
    _system.connect = lambda path: connection
    _launched.Link = lambda connection: PlayedLink(connection, clock)
    time.sleep = clock.sleep
    time.monotonic = time.thread_time = lambda: clock.now
    register_optimizer_step_pre_hook(lambda *_: clock.sleep(STEP_S))

    for set_seed in random.seed, numpy.random.seed, torch.manual_seed:
        set_seed(seed)
    sys.argv = arguments
    atexit._clear()
    # The hooks read the loops around a step. In a new thread, the fork server's loop is not among them.
    ended = Future()
    threading.Thread(target=run_to_exit, args=(arguments[0], ended)).start()
    ended.result()


def run_to_exit(path, ended):
    torch.set_num_threads(1)
    try:
        # A script's global variables outlast its exit handlers.
        variables = runpy.run_path(path, run_name="__main__")
    except BaseException as error:
        ended.set_exception(error)
    else:
        atexit._run_exitfuncs()
        ended.set_result(variables)
