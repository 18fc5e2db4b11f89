"""Draws the curves of `race.py --curve`: python plot.py curves.csv curves.svg"""

import csv
import sys

from matplotlib import pyplot

# By name: color, line style, and where the label stands beside the curve's end, in points.
STYLES = {
    "one machine": ("#555555", "-", (4, -6)),
    "one machine for twice as long": ("#999999", "-", (-170, 50)),
    "two members": ("#d9822b", "-", (6, 5)),
    "four members": ("#1f6fd0", "-", (6, -6)),
    "data-parallel: four machines in one rack": ("#2e8b57", "--", (18, -2)),
}

with open(sys.argv[1]) as file:
    rows = list(csv.DictReader(file))
pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 9})
figure, axes = pyplot.subplots(figsize=(7, 3), layout="constrained")
for name, (color, style, offset) in STYLES.items():
    seconds, losses = ([float(row[key]) for row in rows if row["run"] == name] for key in ("seconds", "loss"))
    axes.plot(seconds, losses, style, color=color)
    axes.annotate(name, (seconds[-1], losses[-1]), offset, textcoords="offset points", color=color, va="center")
axes.set(xlabel="seconds", ylabel="held-out loss", xlim=(0, 1020), ylim=(1.55, 2.4))
axes.spines[["top", "right"]].set_visible(False)
figure.savefig(sys.argv[2], metadata={"Date": None})
