"""Prints the licenses of everything that is linked into the program: python notices.py TARGET [--static]

They must go with each copy of it.
"""

import json
import subprocess
import sys
from pathlib import Path

PREFIXES = ("LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE")
GLIBC = """The GNU C Library is linked statically. Its license is the LGPL 2.1 or later, and its source is at
https://www.gnu.org/software/libc/. To link another version, build rumormill from its source."""
RUST = "The standard library of Rust is under MIT OR Apache-2.0; see https://github.com/rust-lang/rust."


def cargo(*arguments: str) -> str:
    command = ["cargo", *arguments, "--locked", "--features", "rumormill-node/language"]
    return subprocess.check_output(command, cwd=Path(__file__).parents[2], encoding="utf-8")


def main(target: str, is_static: bool) -> None:
    tree = cargo("tree", "-p", "rumormill-node", "--target", target, "-e", "normal,no-proc-macro", "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", target))["packages"]
    lines = ["rumormill contains the following software.", "", *([GLIBC] if is_static else []), RUST, ""]
    # Many crates have the same text.
    users: dict[str, list[str]] = {}
    for package in packages:
        name, version = package["name"], package["version"]
        if package["source"] is None or (name, f"v{version}") not in linked:
            continue
        authors = "".join(f"; {author}" for author in package["authors"])
        lines.append(f"{name} {version}: {package['license']}; https://crates.io/crates/{name}/{version}{authors}")
        for path in sorted(Path(package["manifest_path"]).parent.rglob("*")):
            if path.is_file() and path.name.upper().startswith(PREFIXES):
                users.setdefault(path.read_text("utf-8", "replace").strip(), []).append(name)
    lgpl = Path("/usr/share/common-licenses/LGPL-2.1")
    if is_static and lgpl.exists():
        users[lgpl.read_text("utf-8")] = ["the GNU C Library"]
    elif is_static:
        print(f"warning: there is no {lgpl}; add that text to the notices", file=sys.stderr)
    for text, names in users.items():
        lines += ["", f"======== {', '.join(dict.fromkeys(names))}", "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main(sys.argv[1], "--static" in sys.argv)
