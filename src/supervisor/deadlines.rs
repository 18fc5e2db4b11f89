//! How long a command waits for anything. `node/docs/reference/waits.md` has this table for users.

use std::time::Duration;

use rumormill_base::time::Time;

/// The time limits of a command.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// For a connection to the node that invites.
    pub inviter: Time,
    /// For a connection to the creator, if it was away at the last training already.
    pub absent_creator: Time,
    /// For a creator that has all its founders, and makes the run.
    pub making: Time,
    /// For a project's packages. PyTorch with CUDA needs about this long at 1 Mbit/s.
    pub packages: Time,
    /// For the creator's script to begin the same training. A long training extends it.
    pub creator: Time,
    /// For the members of the last training to join the next one. A long training extends it.
    pub founders: Time,
    /// For a script's first round, while the voters are away.
    pub first_round: Time,
    /// For a later round or the last model, while the voters are away.
    pub round: Time,
    /// For any round, while the voters are there. A large model on a slow link needs minutes.
    pub standstill: Time,
    /// For voters that have gone away to take the last steps of a script that has ended.
    pub last_steps: Time,
    /// The same wait, if the node has not met any member since it has started.
    pub last_steps_unmet: Time,
    /// For the voters to agree that a node leaves, and to take over its vote.
    pub handover: Time,
    /// For the neighbors of the only voter to get its last height.
    pub last_height: Time,
    /// For the nodes of `local` to certify the same rounds, after the last script has ended.
    pub settling: Time,
    /// For a node to evaluate and write its model, after it was told to stop.
    pub node_stop: Time,
    /// For a script to end after SIGTERM.
    pub terminated: Time,
    /// For a script to end after its socket was closed, which makes its next step fail.
    pub hung_up: Time,
    /// For a script to end after SIGKILL.
    pub killed: Time,
    /// The pause before a crashed script starts again. It doubles with each crash in a row.
    pub restart: Time,
}

/// A span of the supervisor's time, for the clocks of the program.
pub fn duration(span: Time) -> Duration {
    Duration::from_nanos(span.0)
}

const fn seconds(seconds: u64) -> Time {
    Time::from_millis(1_000 * seconds)
}

/// The limits of the program.
pub const DEADLINES: Deadlines = Deadlines {
    inviter: seconds(20),
    absent_creator: seconds(2),
    making: seconds(600),
    packages: seconds(8 * 3_600),
    creator: seconds(30),
    founders: seconds(15),
    first_round: seconds(15),
    round: seconds(30),
    standstill: seconds(600),
    last_steps: seconds(120),
    last_steps_unmet: seconds(2),
    handover: seconds(30),
    last_height: seconds(5),
    settling: seconds(10),
    node_stop: seconds(1_800),
    terminated: seconds(2),
    hung_up: seconds(10),
    killed: seconds(2),
    restart: seconds(1),
};

/// The creator waits for the others for one part in this number of the last training's time.
const FOUNDERS_DIVISOR: u64 = 20;

impl Deadlines {
    /// The wait for the creator's script, after a training of this length.
    pub fn creator_after(&self, training: Time) -> Time {
        self.creator.max(training)
    }

    /// The wait for the other members, after a training of this length.
    pub fn founders_after(&self, training: Time) -> Time {
        self.founders.max(Time(training.0 / FOUNDERS_DIVISOR))
    }
}
