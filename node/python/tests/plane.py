"""A linear model in numpy for the tests. As a script it is a program for `--program`."""

import os
import signal
import sys
import time

import numpy as np
import rumormill

ROWS = 500
TRUTH = np.linspace(-1, 1, 40)
X = np.random.RandomState(1).normal(size=(ROWS, len(TRUTH)))
Y = X @ TRUTH + 0.1 * np.random.RandomState(2).normal(size=ROWS)


class Plane:
    """`after_call` gets the number of each call of the loss."""

    def __init__(self, first=0.0, scale=1.0, after_call=lambda calls: None):
        self.model = {"weights": np.full(len(TRUTH), first)}
        self.scale, self.after_call, self.calls = scale, after_call, 0

    def loss(self, rows):
        self.calls += 1
        self.after_call(self.calls)
        errors = X[rows] @ self.model["weights"] - self.scale * Y[rows]
        return np.mean(errors**2), {"weights": 2 * errors @ X[rows] / len(rows)}

    def local(self, **flags):
        return rumormill.local(self.model, self.loss, rows=ROWS, **{"nodes": 2, "no_page": True, **flags})

    def error(self):
        return np.abs(self.model["weights"] - TRUTH).max()


if __name__ == "__main__":
    victim = {"itself": os.getpid(), "node": os.getppid()}.get(sys.argv[-1])
    plane = Plane(after_call=lambda calls: calls == 150 and victim and os.kill(victim, signal.SIGKILL))
    rumormill.serve(plane.model, plane.loss, rows=ROWS)
    time.sleep(0.2)
    np.save("weights.npy", plane.model["weights"])
