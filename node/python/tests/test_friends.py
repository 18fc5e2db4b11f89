"""Friends with scripts: their names and shares, their nights, their crashes, and a second evening."""

import json
import re
from pathlib import Path

import pytest
from friends import NODE, OWN_LOOP, SCRIPT, until
from safetensors import safe_open

TRAIN = "-- python train.py"


def with_script(person, name, **variables):
    return person(name, **variables).write(**{"train.py": SCRIPT})


@pytest.mark.rate
def test_members_are_named_with_their_steps_also_after_the_end_and_in_exports(person):
    wait = f"while step == 200 and not os.path.exists({str(Path('told').absolute())!r}): time.sleep(0.05)"
    anna, ben = (with_script(person, name, STEPS="400", EACH_STEP=wait) for name in ("anna", "ben"))
    assert "letters and digits" in anna.node(f"share --member-name <b> {TRAIN}").end(2)
    share = anna.node(f"share --member-name Anna --export out {TRAIN}")
    join = ben.node(f"join {share.ticket()} --member-name Ben {TRAIN}")
    share.line("your node decides alone")
    join.line("Anna decides alone")
    Path("told").touch()
    assert re.search(r"\d+ +\d+\.\d % +no +Anna \(you\)\n +\d+ +\d+\.\d % +no +Ben\n", share.end())
    join.end()

    members = json.loads(ben.run("peers --json"))["members"]
    assert [(own["name"], own["is_here"]) for own in members] == [("Anna", False), ("Ben", True)]
    steps = [own["steps"] for own in members]
    assert 400 <= max(steps) < 410 and abs(members[0]["share"] - steps[0] / sum(steps)) < 1e-3
    assert "this one" in ben.run("peers")
    assert re.search(r"finished: 40\d steps", ben.run("status"))
    assert "same friends: rumormill share --train-on" in share.said()
    assert "the run has ended" in ben.run(f"start join {share.ticket()} {TRAIN}")
    ben.run("export")
    for path in anna.folder / "out/model.safetensors", ben.folder / "model.safetensors":
        with safe_open(path, "numpy") as file:
            exported = json.loads(file.metadata()["rumormill_members"])
        assert [(own["name"], own["steps"]) for own in exported] == [(own["name"], own["steps"]) for own in members]


@pytest.mark.rate
def test_a_run_says_who_takes_part_and_how_long_it_lasts_and_little_else(person):
    pace = f"os.path.exists({str(Path('told').absolute())!r}) or time.sleep(0.1)"
    anna, ben = (with_script(person, name, STEPS="2000", EACH_STEP=pace) for name in ("anna", "ben"))
    share = anna.node(f"share --member-name Anna {TRAIN}")
    join = ben.node(f"join {share.ticket()} --member-name Ben {TRAIN}")
    share.line("Ben takes part")
    assert re.search(r"step \d+ of 2000, .* \d+ (min|s) left", join.line(" left, "))
    Path("told").touch()
    for said in share.end(), join.end():
        # Only the line that names the run's methods may mention MoNNA.
        assert not re.search("height|digest|fragment|(?<!; defense: )MoNNA", said), said
        assert said.count(" INFO ") <= 14, said


@pytest.mark.slow
def test_a_friend_whose_script_is_killed_is_told_so_and_gets_its_vote_back(person):
    pace = f"os.path.exists({str(Path('done').absolute())!r}) or time.sleep(0.05)"
    anna, ben, cleo = (with_script(person, name, STEPS="5000", EACH_STEP=pace) for name in ("anna", "ben", "cleo"))
    share = anna.node(f"share --members 3 --member-name Anna {TRAIN}")
    ben.node(f"join {share.ticket()} --member-name Ben {TRAIN}")
    line = f"join {share.ticket()} --member-name Cleo {TRAIN}"
    killed = cleo.node(line, EACH_STEP=f"{pace}; step == 40 and os.kill(os.getpid(), 9)")
    assert "signal 9 (SIGKILL). The likely cause is too little memory" in killed.end(137)
    share.line("your node decides alone")
    cleo.node(line)
    until(lambda: "decide together" in share.said().split("your node decides alone")[-1], share.said)
    Path("done").touch()


def test_a_friend_finds_the_others_if_the_creator_leaves_while_its_script_loads(person):
    pace = {"STEPS": "100000", "EACH_STEP": "time.sleep(0.05)"}
    anna, ben = (with_script(person, name, **pace) for name in ("anna", "ben"))
    share = anna.node(f"share {TRAIN}")
    ben.node(f"join {share.ticket()} --member-name Ben {TRAIN}").line("first slope")
    until(lambda: anna.files("**/peers"), share.said)
    loading = "import os, time\nprint('still loading', flush=True)\nwhile not os.path.exists('go'): time.sleep(0.05)"
    cleo = person("cleo", **pace).write(**{"train.py": loading + SCRIPT})
    late = cleo.node(f"join {share.ticket()} {TRAIN}")
    late.line("still loading")
    share.process.terminate()
    share.process.wait(120)
    cleo.write(go="")
    late.line("the run has started")


CLASSIFIER = """
import os, time, torch
torch.manual_seed(0)
teacher = torch.nn.Linear(16, 4, bias=False).requires_grad_(False)
model = torch.nn.Sequential(torch.nn.Linear(16, 512), torch.nn.ReLU(), torch.nn.Linear(512, 4))
optimizer = torch.optim.Adam(model.parameters(), 0.003)
for step in range(int(os.environ["STEPS"])):
    rows = torch.randn(64, 16)
    labels = teacher(rows).argmax(1).roll(int(os.environ.get("SHUFFLED", 0)))
    loss = torch.nn.functional.cross_entropy(model(rows), labels)
    optimizer.zero_grad()
    loss.backward()
    time.sleep(float(os.environ.get("STEP_S", 0)))
    optimizer.step()
    print("step", step + 1, flush=True)
rows = torch.randn(4000, 16)
print(f"accuracy {(model(rows).argmax(1) == teacher(rows).argmax(1)).float().mean():.3f}")
"""


def pair(person, steps, creator, friend):
    """The last lines of two members, whose scripts have these variables."""
    anna, ben = (person(name, STEPS=str(steps), **own) for name, own in [("anna", creator), ("ben", friend)])
    share = anna.write(**{"train.py": CLASSIFIER}).node(f"share --member-name Anna {TRAIN}")
    join = ben.write(**{"train.py": CLASSIFIER}).node(f"join {share.ticket()} --member-name Ben {TRAIN}")
    return share.end(), join.end()


@pytest.mark.rate
def test_the_steps_of_a_friend_at_an_eighth_of_the_speed_count(person):
    _, friend = pair(person, 100, {"STEP_S": "0.1"}, {"STEP_S": "0.8"})
    taken = len(re.findall(r"^step \d+$", friend.split("the run has ended after")[0], re.MULTILINE))
    counted = int(re.findall(r"(\d+) +\S+ % +no +Ben", friend)[0])
    assert "the model has learned less from your data" in friend
    assert taken > 5 and counted >= taken - 3, friend


@pytest.mark.parametrize("culprit", ["Anna", "Ben"])
@pytest.mark.rate
def test_of_two_the_one_with_shuffled_labels_is_left_out_whoever_it_is(person, culprit):
    for said in pair(person, 300, *({"SHUFFLED": str(int(name == culprit))} for name in ("Anna", "Ben"))):
        assert re.findall(r"warning: .*?(Anna|Ben) is left out in", said) == [culprit], said
        assert f"the updates of {culprit} fit the others' again" not in said, said
        assert float(re.findall(r"accuracy (\S+)", said)[0]) > 0.9, said


@pytest.mark.rate
def test_a_friend_without_a_vote_ends_with_the_member_that_decides_alone(person):
    # The creator goes on slowly until the friend trains. Its last height is still under way when its script ends.
    begun = str(Path("begun").absolute())
    anna = with_script(person, "anna", STEPS="2400", EACH_STEP=f"os.path.exists({begun!r}) or time.sleep(0.05)")
    ben = with_script(person, "ben", STEPS="2400", EACH_STEP=f"step < 8 or open({begun!r}, 'w'); time.sleep(0.1)")
    share = anna.node(f"share --members 1 --admission open --up-limit 10kB/s {TRAIN}")
    address = re.search(r"/ip4/\S+", share.line("listening on"))[0]
    join = ben.node(f"join {address} {TRAIN}")
    share.end()
    assert "the run has ended after" in join.line("the run has ended")


@pytest.mark.slow
def test_two_friends_finish_after_the_creator_is_gone(person):
    # Votes are earned by the clock, so the scripts go on slowly until the creator is gone.
    pace = {"STEPS": "3000", "EACH_STEP": f"os.path.exists({str(Path('gone').absolute())!r}) or time.sleep(0.05)"}
    anna, ben, cleo = (with_script(person, name, **pace) for name in ("anna", "ben", "cleo"))
    anna.run(f"init --members 2 {TRAIN}", code=0)
    run = anna.folder / "run.toml"
    run.write_text(run.read_text().replace("early_s = 120", "early_s = 4"))
    share = anna.node(f"share --member-name Anna {TRAIN}")
    first = ben.node(f"join {share.ticket()} --member-name Ben --json {TRAIN}")
    first.line("first slope")
    second = cleo.node(f"join {share.ticket()} --member-name Cleo --json {TRAIN}")
    second.line("Anna, Ben, your node decide together")
    share.kill()
    Path("gone").touch()
    ends = [json.loads(friend.line('"state_hash"')) for friend in (first, second)]
    assert all("last slope 3.0" in friend.end() for friend in (first, second))
    assert ends[0]["state_hash"] == ends[1]["state_hash"]


@pytest.mark.slow
def test_friends_train_on_with_the_same_ticket_and_are_asked_about_new_code(person):
    anna, ben = with_script(person, "anna"), person("ben")
    share = anna.node(f"share --with-code --include train.py {TRAIN}")
    join = f"join {share.ticket()}"
    assert "first slope 0" in ben.node(f"{join} --member-name Ben", answer="y").end()
    line = re.search("same friends: rumormill (.*)", share.end())[1]
    assert "--train-on makes one" in anna.run(line.replace("--train-on", "--max-steps 99"), code=1)

    more = anna.start(line.replace("--train-on", "--train-on --max-steps 99"))
    more.ticket()
    said = ben.node(join).end()
    assert "first slope 3" in said and "Run it?" not in said and "step 99 of 99" in said
    assert "first slope 3" in more.end() and " Ben\n" in more.said()

    anna.write(**{"train.py": SCRIPT.replace("else 3", "else 5")})
    anna.start(line).ticket()
    assert "add --trust" in ben.node(join).end(2)
    assert "last slope 5.0" in ben.node(join, answer="y").end()


@pytest.mark.slow
def test_a_member_in_the_background_begins_its_script_again_and_gives_up_at_last(person):
    crash = f"if step == 50 and open({str(Path('ran').absolute())!r}).read().count('ran') < CRASHES: raise MemoryError"
    anna = with_script(person, "anna", RAN=str(Path("ran").absolute()))
    anna.run(f"init --members 1 --max-steps 150 {TRAIN}", RAN="/dev/null")
    anna.run(f"start node {NODE} --data-dir a {TRAIN}", EACH_STEP=crash.replace("CRASHES", "3"))
    log = (anna.folder / "a/node.log").read_text
    until(lambda: "last slope 3.0" in log() and "step 150 of 150" in log(), log)
    assert re.findall(r"starts again in (\d+) s", log()) == ["1", "2"]
    until(lambda: "no node runs" in anna.run("stop"))
    assert "the run has ended" in anna.run(f"start node {NODE} --data-dir a {TRAIN}")

    # A service begins with 0.
    failing = f"node {NODE} --data-dir b -- python -c 1/0"
    assert "failed 5 times in a row" in anna.run(failing, code=6, RUMORMILL_CRASHES="3")
    assert "starts again" not in anna.run(f"start {failing}", code=1)


@pytest.mark.slow
def test_stop_ends_a_member_between_two_starts_of_its_script(person):
    anna = with_script(person, "anna", EACH_STEP="1 / (step - 20)")
    share = anna.node(f"share --members 1 --export out {TRAIN}", RUMORMILL_CRASHES="3")
    share.line("starts again in 8 s")
    anna.run("stop")
    assert share.end().count("first slope") == 1 and not (anna.folder / "out").exists()


def test_a_friend_that_has_joined_with_its_own_command_resumes(person):
    anna, ben = (person(name).write(**{"train.py": OWN_LOOP}) for name in ("anna", "ben"))
    share = anna.node("share --admission invited --members 2 -- python train.py")
    join = ben.node(f"join {share.ticket()} --log debug -- python train.py")
    join.line("certified height=1 ")
    join.kill()
    resumed = ben.start("resume")
    resumed.line("resumed from the log")
    resumed.line("certified height=")
    assert share.ticket() not in resumed.said()
    assert "name a ticket before --" in ben.run("join --data-dir new -- python train.py", 2)
