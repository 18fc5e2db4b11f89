"""The longest pause of a node's network loop, among 16 nodes with made-up updates: python pause.py MILLIONS GROUP

The loop answers requests for metrics, so their times are its pauses. The other nodes have the lowest priority.
Run it in an empty folder.
"""

import re
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

NODES, ROUNDS = 16, 2
millions, group = sys.argv[1:]
script = ["--", sys.executable, str(Path(__file__).with_name("made_up.py")), millions, "2"]
settings = [f"--members={NODES}", "--max-steps=1000", "--local-steps=5", f"--group={group}"]
subprocess.run(["rumormill", "init", *settings, *script], check=True)


def node(number: int) -> subprocess.Popen[bytes]:
    flags = [f"--data-dir={number}", f"--listen=127.0.0.1:{4100 + number}", "--peer=127.0.0.1:4100", "--no-mdns"]
    own = ["--no-page"] if number else ["--page=127.0.0.1:4099"]
    with open(f"{number}.log", "w") as log:
        command = ["nice", "-n", "19" if number else "0", "rumormill", "node", *flags, *own, *script]
        return subprocess.Popen(command, stderr=log)


nodes = [node(number) for number in range(NODES)]
try:
    while "the run has started" not in Path("0.log").read_text():
        time.sleep(1)
    for number in range(ROUNDS):
        done, longest = number, 0.0
        while done == number:
            time.sleep(0.002)
            asked = time.perf_counter()
            metrics = urlopen("http://127.0.0.1:4099/metrics").read().decode()
            longest = max(longest, time.perf_counter() - asked)
            done = int(re.findall(r"^rumormill_certified_heights (\d+)", metrics, re.MULTILINE)[0])
        print(f"round {number}: the longest pause was {1000 * longest:.0f} ms", flush=True)
finally:
    for process in nodes:
        process.kill()
