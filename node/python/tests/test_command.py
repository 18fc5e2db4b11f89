"""Unchanged scripts behind the commands: `rumormill local -- python train.py`."""

import json
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from commands import LOOP, LOOP_FILE, NODE, are_equal, end, start
from loop import accuracy, make_model
from played import with_played_nodes
from rates import usually
from rumormill._command import binary
from safetensors.torch import load_file

EXAMPLES = Path(__file__).parent.parent / "examples"


def run_loop(flags, *statements, code=0, **variables):
    saved = str(Path("{member}.pt").absolute())
    return end(start(f"local --no-page {flags}", *LOOP, saved, *statements, **variables), code)


def test_members_end_with_one_model_and_only_the_first_is_seen():
    Path("log.txt").write_text("")
    out, err = run_loop("--max-steps 100 --export out", "open('log.txt', 'a').write('.')")
    usually(float(out) > 0.85)
    assert "IDENTICAL" in err and "same minibatches" not in err
    assert Path("log.txt").read_text() == "." * 120
    first, exported = torch.load("0.pt"), load_file("out/model.safetensors")
    assert are_equal(first, torch.load("1.pt")) and are_equal(first, exported)
    assert first["1.num_batches_tracked"] == 100
    usually(first["1.running_var"].median() > 300)
    make_model().load_state_dict(exported, strict=True)


def test_members_learn_weights_and_statistics(local):
    run = local([LOOP_FILE, "saved.pt"], "--max-steps 100")
    assert float(run.out) > 0.85 and run.all_agree and not run.same_minibatches
    assert torch.load("saved.pt")["1.running_var"].median() > 300


def test_played_nodes_repeat_a_run_bit_for_bit():
    models = []
    for seed in 1, 1, 2:
        with_played_nodes([LOOP_FILE, "saved.pt"], f"--seed {seed}", STEPS="60")
        models.append(torch.load("saved.pt"))
    assert are_equal(models[0], models[1]) and not are_equal(models[0], models[2])


def test_a_member_whose_weights_are_not_finite_spoils_nothing(local):
    run = local([LOOP_FILE, "saved.pt", "if {member} and step == 20: model[0].bias.data[3] = float('nan')"])
    assert "of your script is not finite" in run.err and float(run.out) > 0.85


@pytest.mark.rate
def test_monna_leaves_a_liar_out():
    flags = "--nodes 4 --max-steps 120 --faulty 1:scaled-sign-flip --json"
    out, _ = run_loop(flags)
    assert json.loads(out)["faulty"][0]["selected_fraction"] < 0.2
    defended = torch.load("0.pt")
    run_loop(f"{flags} --selection mean")

    def judged(state):
        model = make_model()
        model.load_state_dict(state)
        return accuracy(model)

    assert judged(defended) > 0.85 > 0.7 > judged(torch.load("0.pt"))


@pytest.mark.slow
def test_weights_that_are_not_finite_stay_where_they_are_and_a_script_may_fail():
    spoil = "if '1.pt' in sys.argv[1] and step == 20: model[0].bias.data[3] = float('nan')"
    fail = "if '1.pt' in sys.argv[1] and step == 60: raise KeyError('no such column')"
    out, err = run_loop("", spoil, fail, code=1)
    assert "of your script is not finite" in err and "member 1 has ended with code 1" in err and "no such column" in err
    usually(float(out) > 0.85)
    assert "IDENTICAL" in err


def test_members_are_told_of_the_same_minibatches_and_their_last_steps_count(local):
    run = local([LOOP_FILE, "saved.pt", "torch.manual_seed(step)"], "--local-steps 8 --max-steps 100", STEPS="30")
    assert run.same_minibatches and "ended with the run's last model" in run.err
    assert load_file("out/model.safetensors")["1.num_batches_tracked"] == 30


def test_a_script_that_diverges_alone_is_not_held_up(local):
    spoil = "if step == 10: optimizer.param_groups[0]['lr'] = 1e4"
    assert "has grown beyond ±64" in local([LOOP_FILE, "saved.pt", spoil], nodes=1, STEPS="40").err


@pytest.mark.parametrize(("steps", "is_behind"), [("1", True), ('order["steps"]', False)])
@pytest.mark.rate
def test_a_member_that_is_behind_moves_the_model_little_more_than_the_others(steps, is_behind):
    pseudo_gradient = '[1.0, 1.0] if order["member"] and order["step"] >= 20 else [1e-4, 1e-4]'
    source = (EXAMPLES / "own_loop.py").read_text().replace("[slope - first[0], height - first[1]]", pseudo_gradient)
    source = source.replace('steps=order["steps"]', f'steps={steps} if order["member"] else order["steps"]')
    Path("hot.py").write_text(source)
    # With the plain mean, only the member itself shortens its record.
    out, _ = end(start("local --no-page --max-steps 200 --local-steps 10 --selection mean", sys.executable, "hot.py"))
    assert ("y = 0.0 x + 0.0" in out) == is_behind


@pytest.mark.rate
def test_a_slow_friend_is_named_and_has_a_small_share():
    # The friend takes one step of each round's ten, whatever the machine's load is.
    source = (EXAMPLES / "own_loop.py").read_text().replace('order["steps"]', "int(os.environ['STEPS'])")
    source = source.replace("[slope - first[0], height - first[1]]", "[1e-3 * int(os.environ['STEPS'])] * 2")
    Path("line.py").write_text(source)
    line = f"share {NODE} --data-dir a --max-steps 400 --local-steps 10"
    maker = start(line, sys.executable, "line.py", STEPS="10")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b --json --member-name Ben"
        out, _ = end(start(join, sys.executable, "line.py", STEPS="1"))
        assert re.search(r"Ben has taken \d+ steps while the fastest member took", end(maker)[1])
    finally:
        maker.kill()
    assert 0.8 < json.loads(out)["members"][0]["share"] < 1


def test_ctrl_c_reaches_the_scripts_once_and_their_exit_code_counts():
    catch = "try: print(flush=True) or time.sleep(60)\nexcept KeyboardInterrupt: time.sleep(1) or sys.exit(7)"
    process = start("local --no-page --nodes 1", *LOOP, "unused.pt", catch)
    process.stdout.readline()
    process.send_signal(signal.SIGINT)
    assert "Traceback" not in end(process, 7)[1]


@pytest.mark.parametrize(
    ("flags", "script", "code", "says"),
    [
        ("", [sys.executable, "-c", "pass"], 1, "has ended without a step"),
        ("", [sys.executable, "-c", "exit('no data')"], 1, "no data"),
        ("", ["no-such-python"], 1, 'cannot start "no-such-python"'),
        ("--batch 8", ["true"], 2, "--batch is not for a script"),
        ("--max-steps 0", ["true"], 2, "must be at least 1"),
    ],
)
def test_a_wrong_command_gets_one_sentence(flags, script, code, says):
    assert says in end(start(f"local --no-page {flags}", *script), code)[1].splitlines()[-1]


@pytest.mark.rate
def test_a_friend_with_a_wrong_learning_rate_is_left_out_and_both_are_told():
    flags = "--no-mdns --listen 127.0.0.1:0 --max-steps 120"
    page = "import re, urllib.request as web; url = re.findall(r'watch it at (\\S+)', open('a.log').read())[0]"
    look = f"if step == 100: {page}; open('view.json', 'wb').write(web.urlopen(url + 'view.json').read())"
    command = [binary(), "share", "--members=2", "--data-dir=a", "--page=127.0.0.1:0", *flags.split(), "--"]
    with open("a.log", "w") as log:
        script = [*LOOP, "a.pt", look]
        maker = subprocess.Popen([*command, *script], stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {flags} --no-page --data-dir b"
        _, friend = end(start(join, *LOOP, "b.pt", "optimizer.param_groups[0]['lr'] = 1.0", SEED="2"))
        out, _ = end(maker)
    finally:
        maker.kill()
    reason = "its updates have a far larger norm than the others'"
    told = Path("a.log").read_text()
    assert f"is left out since round 1: {reason}" in told and "this is you" not in told
    assert "this is you" in friend and "Likely causes: another learning rate" in friend
    assert all("is left out in" in "".join(lines.splitlines()[-6:]) for lines in (told + out, friend))
    # The page has the latest reason. At this learning rate, the friend's model can have died by then.
    shown = json.loads(Path("view.json").read_text())["members"][1]["why"].removeprefix("because ")
    assert shown.startswith((reason, "its steps change nothing"))
    assert float(out.split()[0]) > 0.85


@pytest.mark.slow
def test_a_friend_with_another_model_is_refused_and_a_killed_one_comes_back():
    pause = "while step == 60 and not os.path.exists('back'): time.sleep(0.05)"
    maker = start(f"share {NODE} --data-dir a --max-steps 400", *LOOP, "a.pt", pause, STEPS="400")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b --max-steps 400"
        Path("wide.py").write_text(Path(LOOP[1]).read_text().replace("64, 2", "64, 3"))
        _, err = end(start(join, sys.executable, "wide.py", "b.pt"), 1)
        assert '"5.weight" of shape [3, 64] in your script, but "5.weight" of shape [2, 64] in the run' in err
        # The friend waits while the maker pauses, so it may never take 30 steps of its own.
        die = "import rumormill\nif rumormill.member() and rumormill.member().step >= 30: os.kill(os.getpid(), 9)"
        end(start(join, *LOOP, "b.pt", die, SEED="2"), 128 + 9)
        ask = "if step == 0: import rumormill; print(rumormill.member().step)"
        friend = start(join, *LOOP, "b.pt", ask, SEED="2", STEPS="2000")
        assert any("resumed from the log" in line for line in friend.stderr)
        Path("back").touch()
        out, _ = end(friend)
        end(maker)
    finally:
        maker.kill()
    usually(int(out.split()[0]) > 25 and float(out.split()[1]) > 0.85)
    end(start("export --data-dir a"))
    assert are_equal(torch.load("b.pt"), load_file("model.safetensors"))
    end(start("verify b"))


@pytest.mark.rate
def test_the_run_goes_on_when_its_maker_ends_early():
    maker = start(f"share {NODE} --log debug --data-dir a", *LOOP, "a.pt", "step == 22 and sys.exit()")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b --json"
        # The friend must not end before the maker does.
        friend = start(join, *LOOP, "b.pt", "while step == 40 and not os.path.exists('gone'): time.sleep(0.05)")
        assert "given up its vote" in end(maker)[1]
    finally:
        maker.kill()
        Path("gone").touch()
    assert json.loads(end(friend)[0])["length"]["pace"]["steps"] > 60


@pytest.mark.slow
def test_a_script_trains_on_while_the_voter_sleeps_and_both_end_with_one_model():
    flags = f"{NODE} --max-steps 400"
    maker = start(f"share {flags} --data-dir a", *LOOP, "a.pt", STEPS="400")
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {flags} --data-dir b"
        sleep = f"if step == 100: os.killpg({maker.pid}, {signal.SIGSTOP:d})"
        wake = f"if step == 250: os.killpg({maker.pid}, {signal.SIGCONT:d})"
        out, err = end(start(join, *LOOP, "b.pt", sleep, wake, STEPS="400", SEED="2"))
        end(maker)
    finally:
        maker.kill()
    assert "your script trains on meanwhile" in err and "takes part again" in err and "has ended before" not in err
    assert are_equal(torch.load("a.pt"), torch.load("b.pt"))
    usually(float(out) > 0.85)


@pytest.mark.rate
def test_a_script_of_protocol_2_takes_part_in_a_run_with_overlap():
    # Each step of the creator moves every second number by -0.01. The friend moves all, so the others show its part.
    # Their steps take equally long. Without any duration, chance would decide how many steps each is given.
    line = (
        "import time, torch\nmodel = torch.nn.ParameterDict({'line': torch.zeros(100)})\n"
        "optimizer = torch.optim.SGD(model.parameters(), 0.01)\n"
        "for _ in range(200): model['line'].grad = torch.arange(100.0) % 2; optimizer.step(); time.sleep(0.03)"
    )
    old = (EXAMPLES / "own_loop.py").read_text().split("order = say(")[0] + (
        "import time\nfrom hashlib import sha256\n"
        "order = say('model', protocol=2, tensors=[['line', [100]]], frozen=sha256().hexdigest())\n"
        "file, order = os.open(order['file'], os.O_RDWR), say('opened')\n"
        "while order['do'] == 'train':\n"
        "    assert order.keys() == {'do', 'steps', 'step', 'member'}\n"
        "    os.pwrite(file, array('f', [-0.01 * order['steps']] * 100), 0)\n"
        "    time.sleep(0.03 * order['steps'])\n"
        "    order = say('trained', steps=order['steps'])\n"
        "print(*array('f', os.pread(file, 400, 4 * order['offset'])))"
    )
    maker = start(f"share {NODE} --max-steps 200 --data-dir a", sys.executable, "-c", line)
    try:
        join = f"{maker.stdout.readline().removeprefix('rumormill')} {NODE} --data-dir b"
        out, err = end(start(join, sys.executable, "-c", old))
        end(maker)
    finally:
        maker.kill()
    assert "overlap = true" in Path("run.toml").read_text() and not re.search("(is|and) left out", err)
    # Without the friend, the numbers end at 0 and -2.
    assert [float(value) for value in out.split()] == pytest.approx([-1, -2] * 50, abs=0.5)


@pytest.mark.parametrize("command", ["local --no-page --nodes 1", f"share {NODE} --members 1 --data-dir a"])
@pytest.mark.slow
def test_a_torchrun_group_is_one_member(command):
    ranks = Path(LOOP[1]).read_text().replace("sys.argv[1]", "os.environ['RANK'] + sys.argv[1]")
    wrap = "torch.distributed.init_process_group('gloo'); model = nn.parallel.DistributedDataParallel(make_model())"
    Path("ranks.py").write_text(ranks.replace("model = make_model()", wrap))
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2", "ranks.py", ".pt"]
    end(start(f"{command} --max-steps 100 --export out", *torchrun, "if step == 119: model = model.module"))
    assert are_equal(torch.load("0.pt"), torch.load("1.pt"))
    assert are_equal(torch.load("0.pt"), load_file("out/model.safetensors"))


TRAINERS = {
    "lightning": """
import lightning
class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = model
    def training_step(self, batch):
        return cross_entropy(self.layers(batch[0]), batch[1])
    def configure_optimizers(self):
        return torch.optim.AdamW(self.parameters(), 0.01)
lightning.Trainer(max_steps=100, barebones=True).fit(Module(), torch.utils.data.DataLoader(rows, 32, shuffle=True))
""",
    "transformers": """
import transformers
class Module(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = model
    def forward(self, x, labels):
        return {"loss": cross_entropy(self.layers(x), labels)}
settings = transformers.TrainingArguments(
    "logs", max_steps=100, learning_rate=0.02, per_device_train_batch_size=32, report_to=[], use_cpu=True
)
transformers.Trainer(Module(), settings, train_dataset=[{"x": x, "labels": y} for x, y in rows]).train()
""",
    "compiled at one member": """
forward = torch.compile(model, backend="aot_eager") if "1.pt" in sys.argv[1] else model
optimizer = torch.optim.AdamW(forward.parameters(), 0.01)
for x, y in torch.utils.data.DataLoader(rows, 32, shuffle=True):
    optimizer.zero_grad()
    cross_entropy(forward(x), y).backward()
    optimizer.step()
""",
}


@pytest.mark.frameworks
@pytest.mark.parametrize("trainer", TRAINERS)
def test_trainers_and_compiled_models_need_no_change(trainer):
    head = f"import sys, torch\nsys.path.append({str(Path(__file__).parent)!r})\nfrom loop import *\n"
    head += "from torch.nn.functional import cross_entropy\ntorch.set_num_threads(1)\n"
    head += "model, rows = make_model(), torch.utils.data.TensorDataset(*minibatch(3200))"
    Path("train.py").write_text(head + TRAINERS[trainer] + "torch.save(model.state_dict(), sys.argv[1])")
    end(start("local --no-page --max-steps 100", sys.executable, "train.py", str(Path("{member}.pt").absolute())))
    model = make_model()
    model.load_state_dict(torch.load("0.pt"))
    assert are_equal(model.state_dict(), torch.load("1.pt")) and accuracy(model) > 0.8


@pytest.mark.frameworks
def test_the_gpt_example_learns_a_sentence():
    Path("text.txt").write_text("all work and no play. " * 300)
    script = [sys.executable, str(EXAMPLES / "gpt.py"), "text.txt", "--steps=100", "--width=32", "--layers=1"]
    assert float(end(start("local --no-page --max-steps 100", *script))[0].split()[2]) < 1.5


@pytest.mark.frameworks
def test_the_resnet_example_tells_red_from_green():
    records = torch.randint(128, (64, 3073), dtype=torch.uint8)
    for label in 0, 1:
        records[label::2, 0] = label
        records[label::2, 1 + 1024 * label : 1025 + 1024 * label] += 100
    records.numpy().tofile("images.bin")
    script = [sys.executable, str(EXAMPLES / "resnet.py"), "images.bin", "images.bin", "--steps=24"]
    assert "accuracy 100.00%" in end(start("local --no-page --max-steps 24", *script))[0]


def test_another_language_follows_the_protocol():
    out, err = end(start("local --no-page --max-steps 200", sys.executable, str(EXAMPLES / "own_loop.py")))
    assert out.startswith("y = ") and "IDENTICAL" in err
    usually("y = 3.0 x + 1.0" in out)
