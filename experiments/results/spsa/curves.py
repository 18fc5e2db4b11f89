"""Draws curves.svg from the files of `measure.py --traces FOLDER`: python curves.py FOLDER"""

import sys
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np

CASES = {"digits": "digits, SPSA with two liars", "plain": "digits, plain local", "mnist": "MNIST, SPSA"}

plt.rcParams["svg.fonttype"] = "none"
figure, (by_time, by_bytes) = plt.subplots(1, 2, figsize=(8, 3), sharey=True, layout="constrained")
for case, label in CASES.items():
    trace = np.genfromtxt(Path(sys.argv[1]) / f"{case}-1.csv", delimiter=",", names=True)
    by_time.plot(trace["seconds"], 100 * trace["accuracy"], label=label)
    by_bytes.plot(trace["bytes_sent"] / 1e6, 100 * trace["accuracy"])
by_time.set(xlabel="seconds", ylabel="held-out accuracy, %", ylim=(70, 100))
by_bytes.set(xlabel="MB sent by a node")
by_time.legend(frameon=False, loc="lower right")
for axes in by_time, by_bytes:
    axes.spines[["top", "right"]].set_visible(False)
figure.savefig(Path(__file__).with_name("curves.svg"), metadata={"Date": None})
