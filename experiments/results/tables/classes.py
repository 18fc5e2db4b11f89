"""Sites with other classes: python classes.py SITES SEED [FLAGS]

SITES lists the classes of each site, as in 0123,0123,0123,0123,4,5,6. Prints the accuracy on fresh rows of all these
classes, and the sites that were named as left out. Run it in an empty folder.
"""

import json
import random
import re
import subprocess
import sys
from pathlib import Path

sites, seed, *flags = sys.argv[1:]
fixed = random.Random(0)
CENTERS = [[fixed.gauss(0, 1.3) for _ in range(8)] for _ in range(7)]
rng = random.Random(int(seed))


def write(name: str, classes: str, rows: int) -> str:
    """Writes rows around the centers of these classes."""
    lines = [",".join(f"x{index}" for index in range(8)) + ",class"]
    for label in rng.choices(classes, k=rows):
        lines.append(",".join(f"{rng.gauss(center, 1):.3f}" for center in CENTERS[int(label)]) + f",c{label}")
    Path(name).write_text("\n".join(lines) + "\n")
    return name


files = [f"--data={write(f'site{index}.csv', classes, 300)}" for index, classes in enumerate(sites.split(","))]
fresh = write("fresh.csv", "".join(sorted(set(sites) - {","})), 2000)
command = ["rumormill", "local", "--json", "--no-page", "--shards=own", f"--seed={seed}", f"--test={fresh}"]
ended = subprocess.run([*command, *files, *flags], capture_output=True, text=True)
Path("log.txt").write_text(ended.stderr)
honest = [node for node in json.loads(ended.stdout)["per_node"] if not node["faulty"]]
left_out = sorted(set(re.findall(r"node (\d+) is left out", ended.stderr)))
print(f"{100 * honest[0]['accuracy']:.1f} %, left out: {' '.join(left_out) or 'none'}")
