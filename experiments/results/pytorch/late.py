"""Two members, and a third that comes late with its own schedule: python late.py STEP COMMAND...

The third script is started at this step of 1,500, or never if it is 0. Run it in an empty folder.
"""

import json
import subprocess
import sys
import time
from typing import Any

late_at, script = int(sys.argv[1]), sys.argv[2:]


def start(member: int, *command: str) -> subprocess.Popen[str]:
    flags = ["--no-page", "--no-mdns", "--listen=127.0.0.1:0", f"--data-dir={member}"]
    with open(f"{member}.log", "w") as log:
        line = ["rumormill", *command, *flags, "--", *script]
        return subprocess.Popen(line, stdout=subprocess.PIPE, stderr=log, text=True)


def steps() -> Any:
    status = subprocess.run(["rumormill", "status", "--json", "--data-dir=0"], capture_output=True).stdout
    return (json.loads(status or "{}").get("steps") or {}).get("done", 0)


maker = start(0, "share", "--max-steps=1500", "--local-steps=10", "--group=32")
assert maker.stdout
join = maker.stdout.readline().split()[1:]
members = [start(1, *join)]
if late_at:
    while steps() < late_at:
        time.sleep(0.1)
    members.append(start(2, *join))
print(maker.communicate()[0], end="")
for member in members:
    member.terminate()
