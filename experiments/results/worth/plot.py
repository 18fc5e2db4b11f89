"""Draws worth.svg from the tables of this folder, and prints its points: python plot.py"""

import csv
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np

HERE = Path(__file__).parent
Row = dict[str, str]


def means(name: str, key: str, value: str, is_wanted: Callable[[Row], bool]) -> dict[int, float]:
    """The mean of a column over the wanted rows of a table, for each value of another column."""
    values = defaultdict(list)
    for row in filter(is_wanted, csv.DictReader((HERE / name).open())):
        values[int(row[key])].append(float(row[value]))
    return {key: float(np.mean(values[key])) for key in sorted(values)}


def is_usual_costly(row_ms: int, row: Row) -> bool:
    case = (row["task"], float(row["scale"]), row["links"], float(row["row_ms"]))
    return case == ("softmax", 1, "loopback", row_ms)


def costly() -> dict[int, float]:
    """How many times a member's time one ideal machine needs for the same accuracy."""
    ideal = means("ideal.csv", "seconds", "accuracy", lambda row: row["task"] == "softmax" and row["members"] == "1")
    worth = {}
    for row_ms in 4, 16:
        reached = means("costly.csv", "members", "accuracy", partial(is_usual_costly, row_ms))
        for members, accuracy in reached.items():
            seconds = np.exp(np.interp(accuracy, list(ideal.values()), np.log(list(ideal))))
            worth[members] = float(seconds / 240 * row_ms / 4)
    return worth


def speedups(times: dict[int, float]) -> dict[int, float]:
    return {members: times[1] / time for members, time in times.items()}


def is_clean_head(row: Row) -> bool:
    return (row["program"], row["model"], row["liars"]) == ("rumormill", "all-MiniLM-L6-v2", "0")


PANELS = {
    "a costly loss": costly(),
    "a linear head": speedups(means("head.csv", "members", "cpu_s", is_clean_head)),
    "a cheap loss": speedups(means("simulated.csv", "members", "seconds_to_target", lambda row: row["case"] == "usual")),
}

plt.rcParams["svg.fonttype"] = "none"
figure, panels = plt.subplots(1, 3, figsize=(9, 3), sharey=True, layout="constrained")
for axes, (title, worth) in zip(panels, PANELS.items(), strict=True):
    print(title, {members: round(machines, 2) for members, machines in worth.items()})
    axes.loglog([1, 64], [1, 64], color="0.7", linestyle=":", label="each machine in full")
    axes.loglog(list(worth), list(worth.values()), marker="o", label="measured")
    axes.set(title=title, xlabel="members")
    axes.set_xticks([1, 4, 16, 64, 256], ["1", "4", "16", "64", "256"])
    axes.set_yticks([0.5, 1, 4, 16, 64], ["0.5", "1", "4", "16", "64"])
    axes.minorticks_off()
    axes.spines[["top", "right"]].set_visible(False)
panels[0].set(ylabel="worth, in machines")
panels[0].legend(frameon=False)
figure.savefig(HERE / "worth.svg", metadata={"Date": None})
