//! A height whose records are decided, and whose rounds have their final updates.

use std::sync::Arc;

use super::records::{Held, Records};
use super::references::Heard;
use super::report::ReportLayout;
use crate::aggregation::Combining;
use crate::aggregation::quorum::Duty;
use crate::base::id::Origin;
use crate::protocol::decided::decision::{ByOrigin, Counting, Weighed};
use crate::protocol::deciding::Deciding;
use crate::protocol::run::Run;
use crate::run::manifest::Manifest;
use crate::spsa::update::RoundUpdate;

/// All that the conclusion from a height may depend on.
pub(in crate::protocol) struct DecidedHeight<'a> {
    pub run: &'a Run,
    pub deciding: &'a Deciding,
    pub manifest: &'a Manifest,
    pub records: Records<'a>,
    /// What each of its rounds adds to the model.
    pub updates: &'a [(u64, Arc<RoundUpdate>)],
    pub heard: Heard,
    /// The reports of the members that [count](DecidedHeight::counts).
    pub reports: Vec<&'a [u8]>,
    pub layout: ReportLayout,
}

impl<'a> DecidedHeight<'a> {
    pub(crate) fn new(
        Held { run, deciding, .. }: Held<'a>,
        records: Records<'a>,
        updates: &'a [(u64, Arc<RoundUpdate>)],
        layout: ReportLayout,
    ) -> DecidedHeight<'a> {
        let heard = Heard::of(records.settings, |origin| records.has_sent(origin));
        let manifest = &run.rules.manifest;
        let height = DecidedHeight {
            run,
            deciding,
            manifest,
            records,
            updates,
            heard,
            reports: Vec::new(),
            layout,
        };
        DecidedHeight {
            reports: records.reports(|origin| height.counts(origin)).collect(),
            ..height
        }
    }

    /// Whether a member has a say in the settings of later heights. It needs some weight for that,
    /// unless it has only abstained, as all do when the time is up.
    pub(crate) fn counts(&self, origin: Origin) -> bool {
        let has_weight = |(_, update): &(u64, Arc<RoundUpdate>)| {
            update.weights.get(origin.index()).is_some_and(|weight| *weight > 0.0)
        };
        let has_values = |within| self.records.has_values(within, origin);
        self.heard.includes(origin)
            && (!self.manifest.ruleset().subspace.bounded_records
                || self.updates.iter().any(has_weight)
                || !(0..self.updates.len()).any(has_values))
    }

    /// The number of liars that it tolerates with this number of `senders`. Members on duty count
    /// also if they have not sent, and a liar can go off duty and still send.
    pub(crate) fn tolerated(&self, senders: usize) -> usize {
        let on_duty = self.records.settings.projected().duty.as_ref().map_or(0, Duty::faulty);
        on_duty.max(self.manifest.faulty_of(senders))
    }

    /// Which of its records count, if the slots were `dealt_to` these members.
    pub(crate) fn counting(&self, dealt_to: &[Origin]) -> Counting {
        let Records { state, settings, .. } = self.records;
        let projected = settings.projected();
        let is_ignored = |origin: &Origin| {
            self.records.has_sent(*origin)
                && (!projected.is_sender(*origin)
                    || projected.is_suspected(*origin)
                    || state.is_excluded(*origin, settings.height))
        };
        Counting {
            roster_len: settings.roster_len,
            dealt_to: dealt_to.to_vec(),
            ignored: (0..settings.roster_len as u16).map(Origin).filter(is_ignored).collect(),
            assignment_len: projected.assignment_len,
            exponent: projected.exponent,
            combining: Combining::of(self.manifest.rule()),
        }
    }

    /// Each of its rounds with its place, and how the members have counted there.
    pub(crate) fn weighed(&self) -> impl Iterator<Item = (u64, usize, Weighed)> {
        self.updates.iter().enumerate().map(|(within, (round, update))| {
            let weights = ByOrigin::of(&update.weights, 0.0);
            (*round, within, Weighed { weights, faulty: update.faulty })
        })
    }
}
