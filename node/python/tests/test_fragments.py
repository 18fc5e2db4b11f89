"""Ranges of a model's numbers pass to the file and back, whatever the tensors' layout, precision and device."""

import struct
from multiprocessing.shared_memory import SharedMemory

import pytest
import torch
from rumormill import _fragments
from rumormill._fragments import Fragments
from rumormill._system import map_weights
from rumormill._weights import Weights
from torch import nn


def fragments_of(dtype=torch.float32):
    torch.manual_seed(1)
    model = nn.Sequential(nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4)).to(dtype, memory_format=torch.channels_last)
    weights = Weights({"": model}, [])
    return model, Fragments(weights), torch.zeros(sum(weights.sizes))


def merge(fragments, span, file, adds):
    for part in fragments.parts(span):
        fragments.merge(part, file, adds)


def flat(model):
    return torch.cat([value.reshape(-1).float() for value in model.state_dict().values()])


def test_a_range_within_tensors_changes_nothing_else():
    model, fragments, file = fragments_of()
    before = flat(model)
    merge(fragments, [50, 114], file + 1, adds=True)
    before[50:114] += 1
    fragments.cut([20, 110], file)
    assert torch.equal(flat(model), before) and torch.equal(file[20:110], before[20:110])
    assert not file[:20].any() and not file[110:].any()


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_whole_tensors_have_the_files_order_in_any_layout(dtype):
    model, fragments, file = fragments_of(dtype)
    numbers = torch.arange(float(len(file)))
    for adds in False, True:
        merge(fragments, [0, len(file)], numbers, adds)
    fragments.cut([0, len(file)], file)
    assert torch.equal(flat(model), 2 * numbers) and torch.equal(file, 2 * numbers)


def test_changes_below_the_precision_add_up_and_are_no_steps():
    model, fragments, file = fragments_of(torch.bfloat16)
    merge(fragments, [0, 100], file + 1, adds=False)
    for _ in range(8):
        merge(fragments, [0, 100], file + 2**-10, adds=True)
    assert flat(model)[:100].unique().tolist() == [1 + 2**-7]
    merge(fragments, [0, 100], file + 2**-10, adds=True)
    fragments.cut([0, 100], file)
    assert file[:100].unique().tolist() == [1 + 9 * 2**-10]


def test_a_variance_stays_positive_and_a_counter_goes_on():
    model, fragments, file = fragments_of()
    model[1].running_var.copy_(torch.tensor([1.0, 1.0, 3.0, 3.0]))
    model[1].num_batches_tracked += 10
    merge(fragments, [100, len(file)], file - 2, adds=True)
    assert model[1].running_var.tolist() == [1.0] * 4 and model[1].running_mean.tolist() == [-2.0] * 4
    assert model[1].num_batches_tracked == 8


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_an_asynchronous_cut_has_the_weights_of_its_own_step(dtype, monkeypatch):
    class Event:
        def synchronize(self):
            waits.append(file.any())

    monkeypatch.setattr(_fragments, "is_asynchronous", lambda tensor: True)
    monkeypatch.setattr(_fragments, "mark", lambda device: Event())
    (model, fragments, file), waits = fragments_of(dtype), []
    before, finish = flat(model), fragments.cut([0, len(file)], file)
    model[0].weight.data.zero_()
    finish()
    assert waits == [False] and torch.equal(file, before)


def test_weights_can_pass_through_posix_shared_memory():
    memory = SharedMemory(create=True, size=64)
    try:
        numbers = torch.frombuffer(map_weights("/" + memory.name, 8), dtype=torch.float32)
        numbers[1] = 2
        assert len(numbers) == 2 and struct.unpack_from("2f", memory.buf) == (0, 2)
    finally:
        memory.unlink()
