"""Trains on a device that is not the CPU: `python card.py FILE`. It prints how many steps have read from that device.

The device is emulated. As a GPU does, it refuses tensors of the CPU. As a Mac's does, it has no float64.
"""

import sys

import habits
import torch
from torch.utils._pytree import tree_leaves, tree_map_only
from torch.utils.backend_registration import _setup_privateuseone_for_python_backend

_setup_privateuseone_for_python_backend("card")
CARD, CPU = torch.device("card", 0), torch.device("cpu")


class Remote(torch.Tensor):
    __torch_function__ = torch._C._disabled_torch_function_impl
    reads = 0

    def __new__(cls, kept):
        assert kept.dtype != torch.float64
        form = {"strides": kept.stride(), "storage_offset": kept.storage_offset(), "dtype": kept.dtype}
        remote = cls._make_wrapper_subclass(cls, kept.shape, device=CARD, **form)
        remote.kept = kept
        return remote

    @classmethod
    def __torch_dispatch__(cls, operator, types, args=(), keys=None):
        keys, is_copy = keys or {}, operator is torch.ops.aten.copy_.default
        is_read = keys.get("device") == CPU or operator is torch.ops.aten._local_scalar_dense.default
        is_read |= is_copy and not isinstance(args[0], cls)
        cls.reads += is_read
        assert is_copy or not any(type(leaf) is torch.Tensor and leaf.dim() for leaf in tree_leaves(args)), operator
        plain, keys = tree_map_only(cls, lambda remote: remote.kept, (args, keys))
        result = operator(*plain, **keys | ({"device": CPU} if "device" in keys else {}))
        if result is plain[0]:
            return args[0]
        return result if is_read else tree_map_only(torch.Tensor, cls, result)


kernels = torch.library.Library("aten", "IMPL")
kernels.impl("empty.memory_format", lambda size, dtype=None, **_: Remote(torch.empty(size, dtype=dtype)), "PrivateUse1")
kernels.impl(
    "empty_strided", lambda *form, dtype=None, **_: Remote(torch.empty_strided(*form, dtype=dtype)), "PrivateUse1"
)

torch.__future__.set_overwrite_module_params_on_conversion(True)
model = torch.nn.Sequential(torch.nn.BatchNorm1d(8), *habits.make_model()).to(CARD)
optimizer, reading = torch.optim.SGD(model.parameters(), 0.05, 0.9), 0
# At a constant rate, the last step's accuracy is anywhere between 66 and 96 %, also alone.
schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 200)
for _ in range(200):
    before = Remote.reads
    habits.take_step(model, optimizer, *(value.to(CARD) for value in habits.draw(32)))
    schedule.step()
    reading += Remote.reads > before
print(reading)
torch.save({name: value.cpu() for name, value in model.state_dict().items()}, sys.argv[1])
