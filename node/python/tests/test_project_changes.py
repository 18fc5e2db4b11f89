"""The creator sees how far its friends are, and mends its project in one step."""

import json
import time

import pytest
from friends import SCRIPT

SHARE = "share --with-code -- python train.py"
WITH_DATA = SHARE.replace("code", "code --include data")
NEEDS_DATA = "open('data/slope.txt')\n" + SCRIPT
SLOW = {"STEPS": "100000", "EACH_STEP": "time.sleep(0.02); step == 99 and print('step 100', flush=True)"}


def with_script(creator, script):
    creator.write(**{"train.py": script, "same.py": "", "data/slope.txt": "2", ".gitignore": "data\n"}).git("init")
    creator.git("add", "-A")
    return creator


@pytest.mark.slow
def test_a_forgotten_folder_is_added_while_the_friend_waits(person):
    creator = with_script(person("anna"), NEEDS_DATA)
    share = creator.node(SHARE)
    ticket = share.ticket()
    assert "Git ignores data" in share.said()
    friend = person("ben").node(f"join {ticket} --member-name Ben", answer="y\ny")
    assert "with exit code 1" in share.line("Ben has failed before its script's first step")
    assert share.line("FileNotFoundError").startswith("  | ") and "Ben is starting its script" in share.said()
    [known] = json.loads(creator.run("status --json"))["friends"]
    assert (known["name"], known["stage"], known["exit_code"]) == ("Ben", "starting", 1)
    friend.line("waiting for the run's creator")
    share.interrupt().end(130)

    again = creator.node(WITH_DATA, answer="y")
    assert "new  data/slope.txt" in again.line("data/slope.txt")
    friend.line("has changed the project")
    again.line("Ben is asked whether to run the project")
    friend.type("y")
    changes = friend.end().partition("has changed the project")[2]
    assert "new  data/slope.txt" in changes and "same.py" not in changes and "last slope 2.0" in changes
    assert "last slope 2.0" in again.end() and "Ben has begun to train" in again.said()


@pytest.mark.slow
def test_a_friends_lines_stay_at_home_unless_it_agrees(person):
    share = with_script(person("anna"), NEEDS_DATA).node(SHARE)
    join = f"join {share.ticket()} --trust {share.line('--trust').split()[-1]}"
    assert "FileNotFoundError" in person("ben").node(join).end(1)
    asked = person("cleo").node(join, answer="n")
    asked.line("waiting for the run's creator")
    asked.interrupt().end(1)
    share.line("friend 2 has failed")
    assert "friend 1 has failed" in share.said() and "FileNotFoundError" not in share.said()
    person("dan").node(f"{join} --send-errors").end(1)
    share.line("FileNotFoundError")


@pytest.mark.slow
def test_a_friend_that_trains_follows_a_change_from_the_present_model(person):
    creator = with_script(person("anna"), SCRIPT)
    share = creator.node(WITH_DATA, **SLOW)
    friend = person("ben", **SLOW).node(f"join {share.ticket()}", answer="y")
    friend.line("step 100")
    share.interrupt().end(130)

    # Without a terminal, the run goes on as it was.
    creator.write(**{"train.py": SCRIPT.replace('int(os.environ.get("STEPS", 150))', "200")})
    unchanged = creator.node(WITH_DATA.replace("train.py", "-c exit(9)")).end(9)
    assert "changed  train.py" in unchanged and "`--train-on --with-code` shares it anew" in unchanged

    again = creator.node(WITH_DATA.replace("python", "python -u"), answer="y")
    friend.line("changed  train.py")
    friend.type("y")
    for said in friend.end().partition("has changed the project")[2], again.end():
        assert "the command, which was: python train.py" in said and "last slope 2.0" in said
    assert "first slope 2" in again.said()


@pytest.mark.slow
def test_a_script_with_another_model_begins_with_its_own_weights_also_after_a_crash(person):
    creator = with_script(person("anna"), SCRIPT)
    alone = SHARE.replace("share", "share --members 1")
    creator.node(alone).end()
    creator.write(**{"train.py": "raise SystemExit(9)"}).node(alone, answer="y").end(9)
    said = creator.write(**{"train.py": SCRIPT + "#"}).node(alone, answer="y").end()
    assert "first slope 2" in said and "another model" not in said
    said = creator.write(**{"train.py": SCRIPT.replace("64", "32")}).node(alone, answer="y").end()
    assert "the changed script has another model" in said and "first slope 0" in said


@pytest.mark.slow
def test_the_creator_of_a_changed_project_waits_for_a_friend_that_takes_its_time(person):
    creator, friend = with_script(person("anna"), SCRIPT), person("ben")
    share = creator.node(SHARE)
    join = f"join {share.ticket()}"
    friend.node(join, answer="y").end()
    share.end()
    again = creator.write(**{"train.py": SCRIPT + "#"}).node(SHARE.replace("share", "share --train-on"))
    again.ticket()
    # The run of a script's later training is given up after 30 s. This one must outlast that.
    time.sleep(33)
    assert "trains alone" not in again.said()
    assert "Run it?" in friend.node(join, answer="y").end()
    assert "trains alone" not in again.end()
