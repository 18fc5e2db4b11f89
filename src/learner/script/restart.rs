//! The weights with which a script begins when its member has trained before: the newest ones.
//!
//! There are three candidates: the agreed model, the checkpoint that the script has loaded itself,
//! and a backup that it wrote while it trained alone. Each is placed at a step of the run. If the
//! script begins ahead of the run, its lead counts like steps that it took during a standstill.

/// What a node knows at its start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Restart {
    /// The run's step when it last heard of the script.
    pub step: u64,
    /// The step of the script's own loop that the run had got by then, if that is known.
    pub counted: Option<u64>,
    /// The step of that loop at which the script goes on.
    pub resumed_at: u64,
    /// The newest weights that an earlier start of the script could not send.
    pub backup: Option<Backup>,
    /// This member's number, or the one that it is likely to get.
    pub member: u16,
}

/// Weights that continue the run beyond its agreed model.
#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    /// The step of the run that they have reached.
    pub step: u64,
    /// All parameters and buffers.
    pub values: Vec<f32>,
}

/// The newest weights.
#[derive(Debug, PartialEq)]
pub(super) enum Newest {
    Agreed,
    /// Those that the script has loaded. They have reached this step of the run.
    Own(u64),
    Backup(Backup),
}

impl Restart {
    /// Chooses among the candidates, when the agreed model is at `step`.
    pub(super) fn newest(self, step: u64) -> Newest {
        let lead = self.counted.map_or(0, |counted| self.resumed_at.saturating_sub(counted));
        let own = self.step + lead;
        match self.backup {
            Some(backup) if backup.step > own.max(step) => Newest::Backup(backup),
            _ if lead > 0 && own > step => Newest::Own(own),
            _ => Newest::Agreed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weights_that_are_furthest_in_the_run_are_chosen() {
        let backup = |step| Backup { step, values: Vec::new() };
        // The run last heard of the script at step 46, whose own count was 10 ahead.
        for (case, counted, resumed_at, saved, step, newest) in [
            ("a night alone", Some(56), 510, None, 46, Newest::Own(500)),
            ("the others have trained less", Some(56), 510, None, 300, Newest::Own(500)),
            ("the others have trained more", Some(56), 510, None, 600, Newest::Agreed),
            ("an old checkpoint", Some(56), 50, None, 46, Newest::Agreed),
            ("a checkpoint from elsewhere", None, 510, None, 46, Newest::Agreed),
            ("no checkpoint", Some(56), 0, Some(503), 46, Newest::Backup(backup(503))),
            (
                "steps after the checkpoint",
                Some(56),
                510,
                Some(503),
                46,
                Newest::Backup(backup(503)),
            ),
            ("a checkpoint after the backup", Some(56), 510, Some(480), 46, Newest::Own(500)),
            ("an old backup", Some(56), 0, Some(503), 600, Newest::Agreed),
        ] {
            let restart =
                Restart { step: 46, counted, resumed_at, backup: saved.map(backup), member: 1 };
            assert_eq!(restart.newest(step), newest, "{case}");
        }
    }
}
