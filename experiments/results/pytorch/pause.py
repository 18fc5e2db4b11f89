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

NODES, FIRST_ROUND, LAST_ROUND = 16, 2, 4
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
pauses: dict[int, float] = {}
try:
    while "watch it at" not in Path("0.log").read_text():
        time.sleep(1)
    done = 0
    while done <= LAST_ROUND:
        time.sleep(0.002)
        asked = time.perf_counter()
        metrics = urlopen("http://127.0.0.1:4099/metrics").read().decode()
        pauses[done] = max(pauses.get(done, 0), time.perf_counter() - asked)
        done = int(re.findall(r"^rumormill_certified_heights (\d+)", metrics, re.MULTILINE)[0])
finally:
    for process in nodes:
        process.kill()
print("the longest pause of each round, in ms:", [round(1000 * s) for at, s in pauses.items() if at >= FIRST_ROUND])
