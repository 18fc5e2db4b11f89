"""Draws curves.svg from simulated runs: python draw.py RUMORMILL-LAB"""

import subprocess
import sys
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np

plt.rcParams["svg.fonttype"] = "none"
figure, axes = plt.subplots(figsize=(7, 3.2), layout="constrained")
times = np.geomspace(10, 6000, 80)
for members in (16, 4, 1):
    words = [sys.argv[1], "black-box", "game", f"--members={members}", "--evaluations=60000", "--from=101", "--seeds=15"]
    rows = np.loadtxt(subprocess.check_output([*words, "--curves"], text=True).splitlines(), delimiter=",", skiprows=1)
    seeds = [rows[rows[:, 0] == seed] for seed in np.unique(rows[:, 0])]
    runs = [np.interp(times, own[:, 1], own[:, 2], right=np.nan) for own in seeds]
    axes.semilogx(times, 100 * np.median(runs, axis=0), label=f"{members} member{'s' * (members > 1)}")
axes.set(xlabel="seconds (simulated; a game takes 0.1 s)", ylabel="games won, % (at most 50)")
axes.legend(frameon=False)
axes.spines[["top", "right"]].set_visible(False)
figure.savefig(Path(__file__).with_name("curves.svg"), metadata={"Date": None})
