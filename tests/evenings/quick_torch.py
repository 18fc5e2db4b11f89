"""Imports PyTorch in less than half of its usual CPU time. Starting scripts would otherwise slow down all others."""

import gc
import sys
import types

gc.disable()
import torch  # noqa: E402

gc.freeze()
gc.enable()

# An optimizer imports the compiler only to switch it off.
compiler = types.ModuleType("torch._dynamo")
vars(compiler).update(disable=lambda function, *_, **__: function, graph_break=lambda: None)
sys.modules[compiler.__name__] = vars(torch)["_dynamo"] = compiler
