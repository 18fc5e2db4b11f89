"""`share --with-code`: what is sent, what a friend is asked, and where its script runs."""

import os
import re
import shutil
import sys
from pathlib import Path

import pytest
from friends import SCRIPT

SHARE = "share --with-code --include data -- python train.py"


def with_project(creator):
    secrets = {".env": "TOKEN=1", "notes.txt": "untracked", ".gitignore": "data\n"}
    creator.write(**{"train.py": SCRIPT, "data/slope.txt": "2", **secrets})
    (creator.home / "diary.txt").write_text("private")
    (creator.folder / "diary.txt").symlink_to("../diary.txt")
    creator.git("init")
    creator.git("add", "train.py", ".env", "diary.txt")
    return creator


def trust(share):
    return share.line("--trust").split()[-1]


def test_a_friend_is_asked_first_and_then_trains_with_the_ticket_alone(person):
    share = with_project(person("anna")).node(SHARE)
    ticket, ran = share.ticket(), Path("ran").absolute()
    for text in "never sent: .env", "never sent: diary.txt", "notes.txt", "They are not sent":
        assert text in share.said()
    assert "by invitation" in share.line("without the ticket")
    friend = person("ben", RAN=str(ran))
    refused = friend.node(f"join {ticket}", answer="").end(1)
    for text in "somebody else's code", "python train.py", "data/slope.txt", trust(share), "nothing was run":
        assert text in refused
    assert f"add --trust {trust(share)}" in friend.node(f"join {ticket}").end(2)
    assert "nothing was run" in friend.node(f"join {ticket} --trust {'0' * 32}").end(1)
    assert not ran.exists()

    assert "last slope 2.0" in friend.node(f"join {ticket}", answer="y").end()
    assert "last slope 2.0" in share.end() and ran.read_text() == "ran\n"
    [files] = friend.files("*/project/files")
    assert sorted(str(path.relative_to(files)) for path in files.rglob("*")) == ["data", "data/slope.txt", "train.py"]
    assert not list(friend.folder.iterdir())


def test_files_without_git_are_sent_only_after_a_question(person):
    creator = person("anna").write(**{"train.py": "print('it ran')"})
    for answer in None, "n":
        said = creator.node("share --with-code -- python train.py", answer=answer).end(1)
        assert "friends would not get train.py" in said and "it ran" not in said
    assert "it ran" in creator.node("share --with-code -- python train.py", answer="y").end(1)
    for path, says in ("../0.log", "only what lies in this folder"), ("absent", "no such file"):
        assert says in creator.node(f"share --with-code --include {path} -- python train.py").end(1)
    assert "--with-code sends a script" in creator.node("share --with-data -- python train.py").end(2)


@pytest.mark.slow
def test_changed_files_never_run_and_large_ones_come_from_all_holders(person):
    creator = with_project(person("anna", STEPS="100000", PACE="0.02"))
    large = creator.folder / "data/large.bin"
    large.write_bytes(os.urandom(40 << 20))
    share = creator.node(SHARE)
    join, first = f"join {share.ticket()} --trust {trust(share)} --log debug", large.read_bytes()
    creator.write(**{"train.py": "raise SystemExit('swapped')"})
    large.write_bytes(first[:-1] + bytes([first[-1] ^ 1]))
    friend = person("ben", STEPS="100000", PACE="0.02", RAN=str(Path("ran").absolute()))
    assert "other files than its run was made with" in friend.node(join).end(1)
    assert "large.bin" in share.line("has changed") and not Path("ran").exists()

    large.write_bytes(first)
    again = friend.node(join)
    again.line("first slope")
    assert again.said().count("a piece has arrived") == 1
    third = person("cleo", STEPS="100000", PACE="0.02")
    late = third.node(join)
    late.line("first slope")
    assert len(set(re.findall(r"a piece has arrived peer=(\w+)", late.said()))) == 2
    assert third.files("*/project/files/data/large.bin")[0].read_bytes() == first


@pytest.mark.slow
def test_uv_makes_the_environment_and_without_it_the_friend_is_told(person):
    creator = with_project(person("anna")).write(**{"requirements.txt": "tqdm\n"})
    creator.git("add", "requirements.txt")
    share = creator.node(SHARE)
    join, programs = f"join {share.ticket()} --trust {trust(share)}", Path("programs").absolute()
    programs.mkdir()
    friend = person("ben", PATH=str(programs))
    said = friend.node(join).end(1)
    assert "requirements.txt" in said and "install uv" in said

    # This stands for a uv that cannot reach the index of PyTorch.
    (programs / "uv").write_text(f"""#!/bin/sh
echo "$@" >> {programs}/asked
for last; do :; done
case "$*" in
    venv*) {shutil.which("mkdir")} -p "$last/bin"
        printf '#!/bin/sh\\nexec {sys.executable} "$@"' > "$last/bin/python"
        {shutil.which("chmod")} +x "$last/bin/python";;
    *torch-backend*) exit 1;;
esac""")
    (programs / "uv").chmod(0o700)
    assert "last slope 2.0" in friend.node(join).end()
    installs = [line for line in (programs / "asked").read_text().splitlines() if line.startswith("pip install torch")]
    assert ["--torch-backend=auto" in line for line in installs] == [True, False]
    assert "--requirements requirements.txt" in installs[1]


@pytest.mark.slow
def test_a_friends_own_command_runs_in_the_project_only_if_its_script_is_not_here(person):
    share = with_project(person("anna")).node(SHARE.replace("share", "share --members 3"))
    own = person("ben").write(**{"train.py": SCRIPT, "data/slope.txt": "2"})
    here = own.node(f"join {share.ticket()} -- python train.py")
    there = person("cleo").node(f"join {share.ticket()} -- python -u train.py", answer="yes")
    assert "python -u train.py" in there.end() and "last slope 2.0" in there.said()
    assert "somebody else's code" not in here.end() and not own.files("*/project")
