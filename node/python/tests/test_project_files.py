"""A friend gets the files and packages that the creator has, and no others. Otherwise both are told."""

import hashlib
import json
import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from friends import OWN_LOOP

PROJECT = '[project]\nname = "mine"\nversion = "1"\nrequires-python = ">=3.10"\ndependencies = ["{}"]\n'


@pytest.fixture
def anna(person):
    creator = person("anna").write(**{"train.py": "raise SystemExit(9)", ".gitignore": "private*\n"})
    commit(creator)
    return creator


def commit(creator, folder="."):
    for words in ["init"], ["add", "-A"], ["commit", "-m", "more"]:
        creator.git("-C", folder, *words)


def offer(creator, line="-- python train.py", code=9, **more):
    """What `share` says before its script fails, and the files that it would send."""
    said = creator.node(f"share --with-code {line}", **more).end(code)
    return said, set(re.findall(r"^ +\S+ \S+  (.+)$", said.partition("Friends get these")[2], re.M))


def test_annexed_files_are_sent_and_all_that_is_not_gets_a_reason(anna):
    anna.write(**{".git/annex/objects/a/key": "1", "می\u200cرود.txt": "", "private.csv": ""})
    for name, target in ("annexed", ".git/annex/objects/a/key"), ("absent", "none"), ("linked", "private.csv"):
        (anna.folder / name).symlink_to(target)
    (anna.folder / os.fsdecode(b"caf\xe9")).touch()
    commit(anna)
    said, files = offer(anna)
    assert files == {".gitignore", "train.py", "annexed", "می\u200cرود.txt"}
    for text in "absent (a link without a target", "(its name is not UTF-8", "Git ignores private.csv":
        assert text in said
    assert "linked" in said.partition("They are not sent")[0] and "linked" in offer(anna, answer="y")[1]


@pytest.mark.parametrize("is_submodule", [False, True])
def test_an_inner_repository_keeps_what_it_ignores_and_its_new_files_are_asked_about(anna, is_submodule):
    commit(anna.write(**{"lib/core.py": "", "lib/.gitignore": "*.csv"}), "lib")
    if is_submodule:
        anna.git("submodule", "add", "./lib", "lib")
    commit(anna)
    anna.write(**{"lib/patients.csv": "", "lib/new.py": ""})
    assert {name for name in offer(anna)[1] if "/" in name} == {"lib/core.py", "lib/.gitignore"}
    assert offer(anna, answer="y")[1] - offer(anna)[1] == {"lib/new.py"}


def test_a_failure_of_git_is_shown_and_no_conda_environment_is_offered(anna, person):
    said, files = offer(anna, code=1, answer="y", GIT_TEST_ASSUME_DIFFERENT_OWNER="1")
    assert "dubious ownership" in said and not files
    plain = person("ben").write(**{"train.py": "raise SystemExit(9)", "env/conda-meta/a": "", "env/bin/b": ""})
    assert offer(plain, answer="y")[1] == {"train.py"}


def test_share_warns_of_what_would_stop_a_friend(anna):
    shell = "#!/bin/sh\n. .venv/bin/activate 2> /dev/null\nexit 9"
    anna.write(**{"A.txt": "", "a.txt": "", "aux.py": "", "environment.yml": "", ".venv/bin/activate": ""})
    anna.write(**{"run.sh": shell, "windows.sh": "#!/bin/sh\r\n", ".venv/pyvenv.cfg": "", ".gitignore": ".venv"})
    (anna.folder / "windows.sh").chmod(0o700)
    commit(anna)
    said, _ = offer(anna, "-- sh run.sh")
    for text in "A.txt = a.txt", "forbids the names of aux.py", "packages of environment.yml", "run.sh has `. .venv":
        assert text in said
    assert "its lines end as on Windows" in offer(anna, "-- ./windows.sh", code=1)[0]
    anna.write(**{"pkg/train.py": "", "pkg/__main__.py": ""})
    for module, path in ("pkg.train", "pkg/train.py"), ("pkg", "pkg/__main__.py"):
        assert f"friends would not get {path}" in offer(anna, f"-- python -m {module}", code=1)[0]


def test_whole_paths_may_lead_through_a_link(anna):
    link = anna.write(**{"private/rows": ""}).home / "link"
    link.symlink_to("work")
    assert "private/rows" in offer(anna, f"--include {link}/private -- python {link}/train.py")[1]


def test_git_cannot_commit_the_key_or_the_invitation_of_a_run(anna, person):
    (anna.folder / "runs").mkdir()
    later = person("ben")
    for creator, file in (anna, "runs/a[1]"), (later, "run"):
        creator.run(f"init --model softmax --rounds 8 --out {file}.toml")
        (creator.folder / f"{file}.txt").write_text("notes")
        commit(creator)
        assert (creator.folder / f"{file}.key").exists() and (creator.folder / f"{file}.toml").exists()
        tracked = creator.git("ls-files")
        assert f"{file}.txt" in tracked and f"{file}.toml" not in tracked and ".key" not in tracked
    assert (anna.folder / ".gitignore").read_text() == "private*\n"


def wheels(folder):
    """Stand-ins for packages. Returns the variables with which uv finds only these."""
    folder.mkdir()
    for name, version in ("torch", "2.4"), ("numpy", "2.4"), ("kit", "1.0"), ("kit", "2.0"):
        with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
            info = f"{name}-{version}.dist-info"
            wheel.writestr(f"{name}.py", f"VERSION = {version}")
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", "")
    (folder / "uv.toml").write_text(f'offline = true\nno-index = true\nfind-links = ["{folder}"]\n')
    return {"UV_CONFIG_FILE": str(folder / "uv.toml")}


def trained(creator, friend, line, **more):
    share = creator.node(f"share --with-code --max-steps 60 {line}")
    said = friend.node(f"join {share.ticket()} --trust {share.line('--trust').split()[-1]}", **more).end()
    share.end()
    return said


@pytest.mark.parametrize("lock", ["uv.lock", "poetry.lock", None])
def test_a_friend_gets_the_locked_versions(anna, person, lock):
    offline = wheels(Path("wheels").absolute())
    script = OWN_LOOP + "if 'ben' in os.getcwd(): import kit; print(f'kit {kit.VERSION}')"
    anna.write(**{"train.py": script, "pyproject.toml": PROJECT.format("kit<2")})
    if lock == "uv.lock":
        subprocess.run(["uv", "lock", "-q"], cwd=anna.folder, env=anna.variables | offline, check=True)
    elif lock:
        anna.write(**{lock: '[[package]]\nname = "kit"\nversion = "1.0"\n'})
    commit(anna.write(**{"pyproject.toml": PROJECT.format("kit>=1")}))
    said = trained(anna, person("ben"), "-- python train.py", **offline)
    assert ("kit 1.0" if lock else "kit 2.0") in said and "PyTorch sees only the CPU" in said


def test_a_locked_package_comes_only_from_its_index_and_with_its_hash(anna, person):
    offline = wheels(Path("wheels").absolute())
    lab = Path("lab/kit").absolute()
    lab.mkdir(parents=True)
    name = "kit-1.0-py3-none-any.whl"

    def publish(text):
        with zipfile.ZipFile(f"wheels/{name}") as public, zipfile.ZipFile(lab / name, "w") as private:
            for path in public.namelist():
                private.writestr(path, f"VERSION = {text!r}" if path == "kit.py" else public.read(path))

    publish("of the lab")
    digest = hashlib.sha256((lab / name).read_bytes()).hexdigest()
    (lab / "index.html").write_text(f'<a href="{name}#sha256={digest}">{name}</a>')
    index = (
        f'[tool.uv.sources]\nkit = {{ index = "lab" }}\n[[tool.uv.index]]\nname = "lab"\nurl = "{lab.parent.as_uri()}"'
    )
    script = OWN_LOOP + "if 'ben' in os.getcwd(): import kit; print(f'kit {kit.VERSION}')"
    anna.write(**{"train.py": script, "pyproject.toml": PROJECT.format("kit") + index})
    subprocess.run(["uv", "lock", "-q", "--offline"], cwd=anna.folder, env=anna.variables, check=True)
    commit(anna)
    share = anna.node("share --with-code --max-steps 60 -- python train.py")
    join = f"join {share.ticket()} --trust {share.line('--trust').split()[-1]}"

    genuine = (lab / name).read_bytes()
    publish("of a stranger")
    assert "Hash mismatch" in person("cleo").node(join, **offline).end(1)
    (lab / name).write_bytes(genuine)
    assert "kit of the lab" in person("ben").node(join, **offline).end()
    share.end()


def test_a_lock_of_poetry_binds_packages_to_their_commits_and_indexes(anna, person):
    offline = wheels(public := Path("wheels").absolute())
    for name, version in ("kit", "1.0"), ("numpy", "0.1"):
        (folder := Path("lab", name).absolute()).mkdir(parents=True)
        wheel = f"{name}-{version}-py3-none-any.whl"
        (public / "kit-1.0-py3-none-any.whl").rename(folder / wheel) if name == "kit" else (folder / wheel).touch()
        (folder / "index.html").write_text(f'<a href="{wheel}">{wheel}</a>')
    for wheel in list(public.glob("*.whl")):
        (folder := public / wheel.name.split("-")[0]).mkdir(exist_ok=True)
        wheel.rename(folder / wheel.name)
        (folder / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    (public / "uv.toml").write_text(f'offline = true\nindex-url = "{public.as_uri()}"\n')

    tool = person("tool")
    backend = '[build-system]\nrequires = []\nbuild-backend = "uv_build"\n[project]\nname = "tool"\nversion = "1"'
    tool.write(**{"pyproject.toml": backend.replace("[]", '["uv_build"]')})
    (tool.folder / "src/tool").mkdir(parents=True)
    for state in "locked", "later":
        commit(tool.write(**{"src/tool/__init__.py": f"STATE = {state!r}"}))
    locked = tool.git("rev-parse", "HEAD~").strip()
    lock = f"""
        [[package]]
        name = "kit"
        version = "1.0"
        source = {{ type = "legacy", url = "{Path("lab").absolute().as_uri()}" }}
        [[package]]
        name = "numpy"
        version = "2.4"
        [[package]]
        name = "tool"
        version = "1"
        source = {{ type = "git", url = "{tool.folder.as_uri()}", resolved_reference = "{locked}" }}
    """
    project = PROJECT.format(f'kit", "torch==2.4+cu126", "tool @ git+{tool.folder.as_uri()}')
    # The parts of a `print` would be written one by one, and the node's lines could come between them.
    script = OWN_LOOP + "if 'ben' in os.getcwd(): import kit, tool; print(f'has {kit.VERSION} {tool.STATE}')"
    commit(anna.write(**{"train.py": script, "pyproject.toml": project, "poetry.lock": lock}))
    assert "has 1.0 locked" in trained(anna, person("ben"), "-- python train.py", **offline)


def test_a_frozen_list_installs_without_the_creators_build_and_with_its_python(anna, person):
    offline = wheels(Path("wheels").absolute())
    frozen = "torch==2.4+cu126\nnvidia-cublas-cu12==12.6\nkit==1.0\n"
    commit(anna.write(**{"train.py": OWN_LOOP, "requirements.txt": frozen}))
    friend = person("ben")
    assert "+ kit==1.0" in trained(anna, friend, "-- python train.py", **offline)
    assert [path.name for path in friend.files("*/project/files/requirements*")] == ["requirements.txt"]
    [listing] = friend.files("*/project/*.json")
    assert json.loads(listing.read_text())["python"] == "{}.{}".format(*sys.version_info)


def test_a_shell_script_finds_python_by_either_name_and_an_empty_folder_arrives(anna, person):
    anna.write(**{"train.py": OWN_LOOP + "open('private/model', 'w')", "run.sh": "#!/bin/sh\npython train.py"})
    (anna.folder / "run.sh").chmod(0o700)
    (anna.folder / "absent").symlink_to("none")
    commit(anna)
    (anna.folder / "private").mkdir()
    friend = person("ben")
    (friend.home / "python3").write_text(f'#!/bin/sh\nexec {sys.executable} "$@"')
    (friend.home / "python3").chmod(0o700)
    said = trained(anna, friend, "--include private -- ./run.sh", PATH=str(friend.home))
    assert friend.files("*/project/files/private/model") and 'missing   "absent"' in said
