//! Makes a run that goes on from another one, with that one's model and settings and the newest
//! rules. Nothing is measured, so neither a user's program nor a script is started.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use rumormill::model::objective::ModelSpec;
use rumormill::run::continuation::Continuation;
use rumormill::run::failure::Baseline;
use rumormill::run::manifest::{Admission, Founders, Manifest, early_s};
use rumormill::sparse::settings::ENDLESS_STEPS;

use crate::console::{refuse_if, span};
use crate::description::{Predecessor, RunDescription};
use crate::prepare::prepared::{Loaded, Prepared};
use crate::prepare::task::TrainingTask;
use crate::prepare::{program, successor_graph};

impl RunDescription {
    /// Makes the successor of a run. The holder of the predecessor's key may sign its manifest.
    pub(super) fn prepare_successor(
        &self,
        predecessor: &Predecessor,
        founders: Founders,
    ) -> Result<Prepared> {
        let Predecessor { file, model, .. } = predecessor;
        let old = &file.run;
        refuse_if(
            self.evaluations.is_some() && !old.is_black_box(),
            "--evaluations is for black boxes; set the length of this run with --rounds",
        )?;
        let mut run = loaded(predecessor)?;
        let members = founders.count();
        let mut next = Manifest {
            base_hash: run.task.hash_of(model),
            data_hash: program::continued_data_hash(old)?,
            // The new run may be too short for the trials' score.
            baseline: old.baseline.map(|baseline| Baseline { trial_score: None, ..baseline }),
            black_box: old.black_box.clone().map(|settings| settings.continued_from(model)),
            continues: Some(Continuation::new(old.run_id(), predecessor.height)),
            key: predecessor.next_key,
            tickets_of: predecessor.keeps_key().then(|| old.ticket_id().to_string()),
            earlier_trainings: 0,
            earlier_members: predecessor.members.clone(),
            earlier_tickets: BTreeMap::new(),
            admission: self.next_admission(predecessor, &founders),
            graph: successor_graph::graph(predecessor)?,
            faulty: old.faulty.filter(|faulty| 3 * usize::from(*faulty) < members),
            early_s: early_s(members as u16),
            founders,
            ..old.clone()
        };
        self.set_next_length(&mut next, predecessor.next_steps);
        if old.sparse.is_none() && !old.is_black_box() {
            // Runs of earlier releases lack this number.
            next.subspace.parameters = model.layout().dim() as u64;
        }
        let has_rewards = matches!(&run.spec, ModelSpec::Language(spec) if spec.reward.is_some());
        run.manifest = next.with_newest_rules(!has_rewards).going_on_from(&predecessor.past);
        run.manifest.check()?;
        run.task.base = model.clone();
        Ok(run)
    }

    /// Who may join the successor. It is open if the user asks for that, or has done so before.
    fn next_admission(&self, predecessor: &Predecessor, founders: &Founders) -> Admission {
        let old = &predecessor.file.run;
        // Up to 0.8.0, a run was open without anybody having chosen that.
        let was_opened = old.admission == Admission::Open && !old.is_of_earlier_release();
        match (self.admission, founders) {
            // Without a key, there are no tickets.
            _ if predecessor.next_key.is_none() => Admission::Closed,
            (Some(Admission::Open), _) => Admission::Open,
            (None, _) if was_opened => Admission::Open,
            (_, Founders::Members(_)) if old.admission == Admission::Closed => Admission::Closed,
            _ => Admission::Invited,
        }
    }

    /// Gives the successor the length of this description, or else `usual_steps` per member.
    fn set_next_length(&self, next: &mut Manifest, usual_steps: u64) {
        let per_round = u64::from(next.local_steps());
        let mut steps = self.rounds.unwrap_or(usual_steps);
        next.rounds = steps.div_ceil(per_round);
        if !next.has_scripts() {
            steps = next.rounds.saturating_mul(per_round).min(ENDLESS_STEPS);
        }
        if let Some(sparse) = &mut next.sparse {
            sparse.steps = steps;
        }
        if self.rounds.is_some() {
            // The run takes all the steps that the user has asked for.
            next.validation_rows = 0;
            next.time_limit_ms = 0;
        }
        if let Some(seconds) = self.seconds {
            next.time_limit_ms = (1000.0 * seconds).ceil() as u64;
        }
        if let Some(black_box) = &mut next.black_box
            && let Some(calls) = self.evaluations
        {
            black_box.evaluations = calls;
            next.rounds = black_box.rounds_max();
        }
    }
}

/// The predecessor as a run that is ready to start, with the data that it has loaded.
fn loaded(predecessor: &Predecessor) -> Result<Prepared> {
    let Predecessor { file, dataset, shards, objective, model, .. } = predecessor;
    let Some(objective) = objective else {
        // A run of scripts has no data.
        return file.prepare();
    };
    let loaded = Loaded {
        dataset: Arc::clone(dataset),
        data_hash: file.run.data_hash.clone(),
        spec: file.run.model.parse()?,
        task: TrainingTask::new(Arc::clone(objective), dataset, model.clone()),
    };
    Ok(Prepared::new(file.run.clone(), loaded, *shards))
}

/// Says in which members, rules and limits a run differs from the `old` one that it continues.
pub(crate) fn tell_changes(old: &Manifest, new: &Manifest) {
    if let Some(graph) = &old.graph {
        successor_graph::tell_changes(graph, new);
    }
    if let (Some(faulty), None) = (old.faulty, new.faulty) {
        say!(
            "the new run has too few founders for --tolerate {faulty}, so it tolerates as many \
             faulty members as its size allows"
        );
    }
    if old.admission == Admission::Open && new.admission != Admission::Open {
        if new.is_upgrade() {
            say!(
                "the new run is by invitation: its members stay, but newcomers need a ticket. `share --train-on --admission open` opens it again"
            );
        } else {
            say!("the new run is by invitation: members that joined without a ticket need one now");
        }
    }
    if old.version < new.version {
        say!(
            "the new run has the rules of protocol {}, not those of {}: all its members need rumormill {} or newer",
            new.version,
            old.version,
            env!("CARGO_PKG_VERSION")
        );
    }
    if old.validation_rows > new.validation_rows {
        say!(
            "with --rounds, the new run does not stop early, and also trains on the old run's {} validation rows",
            old.validation_rows
        );
    }
    match (old.time_limit_s(), new.time_limit_s()) {
        (_, Some(limit_s)) => say!("the new run ends after {} at the latest", span(limit_s)),
        (Some(limit_s), None) => {
            say!(
                "with --rounds, the new run does not have the old run's limit of {}",
                span(limit_s)
            );
        }
        (None, None) => {}
    }
}
