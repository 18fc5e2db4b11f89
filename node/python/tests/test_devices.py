"""What GPUs, Macs and quantizers do differently. All of it is emulated on the CPU."""

import re
import sys
from pathlib import Path

import pytest
import torch
from commands import LOOP, NODE, end, start
from rumormill import _fixed, _fragments
from rumormill._observe import locals_of
from rumormill._recovery import detached
from rumormill._weights import Weights
from test_fragments import flat, fragments_of, merge
from torch.utils._python_dispatch import TorchDispatchMode

CARD = [sys.executable, str(Path(__file__).with_name("card.py")), "saved.pt"]


def script(before="", each="", name="train.py"):
    """The plain loop with two more statements."""
    source = Path(LOOP[1]).read_text().replace("    optimizer = ", f"    {before}\n    optimizer = ")
    Path(name).write_text(source.replace("        optimizer.step()", f"        {each}\n        optimizer.step()"))
    return [sys.executable, name, "saved.pt"]


@pytest.mark.slow
def test_a_frozen_tensor_may_differ_in_its_last_bits_and_a_true_difference_is_named():
    def with_table(change, name):
        table = f"torch.arange(20000.0).view(100, 200).sin() * {change}"
        return script(f"model.register_buffer('table', {table}); model[0].bias.data *= {change}", name=name)

    maker = start(f"share {NODE} --data-dir a", *with_table(1, "a.py"))
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        assert 'frozen tensor "table" has other numbers' in end(start(f"{join}2", *with_table(1.01, "b.py")), 1)[1]
        errs = [end(start(join, *with_table(1.0000002, "b.py")))[1], end(maker)[1]]
    finally:
        maker.kill()
    assert not re.findall(".*(?:seeds differ|instead of its own).*", "".join(errs))


def test_the_parts_of_a_quantized_tensor_are_compared():
    class Quantized(torch.Tensor):
        __torch_function__ = torch._C._disabled_torch_function_impl

        def __new__(cls, scale):
            own = cls._make_wrapper_subclass(cls, (4, 4))
            own.codes, own.scale = torch.ones(4, 4, dtype=torch.int8), torch.full((4,), scale)
            return own

        def __tensor_flatten__(self):
            return ["codes", "scale"], None

        @classmethod
        def __torch_dispatch__(cls, *args, **keys):
            raise NotImplementedError

    first, second = (_fixed.describe({"w": Quantized(scale)})["sketches"] for scale in (1.0, 2.0))
    assert [a[0] for a, b in zip(first, second, strict=True) if a != b] == ["w.scale"]
    assert _fixed.sample(Quantized(1.0)) != _fixed.sample(Quantized(2.0))
    assert "exports lack the frozen w" in _fixed.export({"w": Quantized(1.0)}, {}, "fixed.safetensors")


def test_a_loss_outlasts_the_output_of_a_cuda_graph():
    output = torch.nn.Parameter(torch.ones(()), requires_grad=False)
    kept = detached(output)
    output.zero_()
    assert kept == 1


@pytest.mark.slow
def test_an_error_in_the_thread_of_a_cut_ends_the_script():
    broken = "import rumormill._fragments as own; own.is_asynchronous = lambda _: True; own.mark = lambda _: None"
    err = end(start("local --no-page", *script(broken)), 1)[1]
    assert "rumormill cannot read your script's weights or loss" in err


def test_no_copy_from_a_device_changes_the_type(monkeypatch):
    model, fragments, file = fragments_of(torch.bfloat16)
    on_device = {value.untyped_storage().data_ptr() for value in model.state_dict().values()}

    class Mac(TorchDispatchMode):
        def __torch_dispatch__(self, operator, types, args=(), keys=None):
            if operator is torch.ops.aten.copy_.default and args[1].untyped_storage().data_ptr() in on_device:
                assert args[0].dtype == args[1].dtype
            return operator(*args, **keys or {})

    monkeypatch.setattr(torch.Tensor, "cpu", torch.Tensor.clone)
    with Mac():
        fragments.weights.write(file)
        fragments.cut([7, len(file)], file)
    assert torch.equal(file, flat(model))


def test_a_merge_into_16_bits_does_not_wait_for_the_device(monkeypatch):
    class Event:
        def synchronize(self):
            waits.append(self)

    (_, fragments, file), waits = fragments_of(torch.bfloat16), []
    merge(fragments, [0, 100], file + 1, adds=False)
    monkeypatch.setattr(_fragments, "is_asynchronous", lambda tensor: True)
    monkeypatch.setattr(_fragments, "mark", lambda device: Event())
    monkeypatch.setattr(torch.Tensor, "cpu", lambda tensor: waits.append(tensor) or tensor)
    merge(fragments, [0, 100], file + 2**-10, adds=True)
    finish = fragments.cut([0, 100], file)
    assert not waits
    finish()
    assert file[:100].unique().tolist() == [1 + 2**-10]


def test_a_step_within_a_cuda_graph_is_refused_with_any_optimizer(refusal):
    capture = "torch.cuda.is_initialized = torch.cuda.is_current_stream_capturing = lambda: step == 3"
    assert "the steps of a CUDA graph" in refusal(script(each=capture)[1:])


@pytest.mark.slow
def test_ranks_with_shards_of_their_own_are_refused():
    group = "torch.distributed.init_process_group('gloo'); model[0].weight.data += torch.distributed.get_rank()"
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    assert "as with DeepSpeed's ZeRO" in end(start("local --no-page --nodes 1", *torchrun, *script(group)[1:]), 1)[1]


def test_the_dictionary_of_locals_stays_as_it_is():
    def train(rate=3):
        settings = locals()
        loss = 2
        return settings, dict(locals_of(sys._getframe()))["loss"] == loss

    assert train() == ({"rate": 3}, True)


def test_the_memory_of_a_member_has_its_copies_and_pinned_memory(monkeypatch):
    weights = Weights({"": torch.nn.Linear(1000, 600, bias=False)}, [])
    assert weights.describe()["memory"] == 2_400_000
    monkeypatch.setattr(torch.Tensor, "is_cuda", True)
    assert weights.describe()["memory"] == 2_400_000 + 2**22


@pytest.mark.slow
def test_a_member_without_enough_memory_is_refused():
    huge = "import rumormill._weights as own; own.Weights.host_bytes = lambda _: 1 << 50"
    assert "needs about 1048576.0 GiB more memory" in end(start("local --no-page", *script(huge)), 1)[1]


@pytest.mark.parametrize("command", [[*LOOP, "saved.pt"], CARD], ids=["cpu", "card"])
@pytest.mark.slow
def test_doctor_tries_a_script_and_leaves_nothing_behind(command):
    out, _ = end(start("doctor", *command, *["open('written', 'w')"] * (command != CARD)))
    assert "come back from the device exactly" in out and "rumormill adds" in out and "MB more" in out
    assert not [path for path in Path().rglob("*") if path.is_file()]


@pytest.mark.slow
def test_doctor_says_what_will_not_work():
    lossy = "import rumormill._fragments as own; own.upload = lambda numbers, _: 0 * numbers"
    out, _ = end(start("doctor", *script(lossy)), 1)
    assert "PROBLEM  round trip     0.weight comes back with other numbers" in out
    out, _ = end(start("doctor", *script("raise KeyError('no such column')")), 1)
    assert "PROBLEM  script" in out and "no such column" in out
