"""The simulated clock of a script whose node is played, and its link to that node."""

import json

from rumormill._link import Link

# The simulated time of a step.
STEP_S = 0.002


class Clock:
    """Within a run, the script computes only in its turns. `tests/played_nodes/clock.rs` describes them."""

    def __init__(self, connection):
        self.connection = connection
        self.answers = connection.makefile()
        self.now = 0.0
        # When the present run has begun, or None outside of a run.
        self.began = None
        self.lines = 0

    def enter_run(self):
        self.began = self.now
        self.await_turn()

    def leave_run(self):
        if self.began is not None:
            self.began = None
            self.connection.sendall(b"null\n")

    def await_turn(self):
        self.lines = 0
        seconds = json.loads(self.answers.readline())
        if seconds is None:
            self.began = None
        else:
            self.now = self.began + seconds

    def end_turn(self, sleeps=None):
        self.connection.sendall(json.dumps({"lines": self.lines, "sleeps": sleeps}).encode() + b"\n")
        self.await_turn()

    def sleep(self, seconds):
        if self.began is None:
            self.now += seconds
        else:
            self.end_turn(seconds)


class PlayedLink(Link):
    def __init__(self, connection, clock):
        super().__init__(connection)
        self.clock = clock

    def say_later(self, what, keys):
        super().say_later(what, keys)
        self.settle()

    def send(self, what, keys):
        super().send(what, keys)
        self.clock.lines += what != "waits"
        if what == "opened":
            self.clock.enter_run()
        elif what == "farewell":
            self.clock.leave_run()

    def order(self):
        while self.clock.began is not None and not self.has_order():
            self.clock.end_turn()
        return super().order()
