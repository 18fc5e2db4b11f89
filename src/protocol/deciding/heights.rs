//! The open heights, and the last certified ones: their settings, records and decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::agreement::Agreement;
use super::chain::Chain;
use crate::base::id::Origin;
use crate::base::keys::Signature;
use crate::base::time::Time;
use crate::consensus::block::{
    CertifiedBlock, CertifiedSegment, Control, ControlKey, Proposal, ProposalDigest,
};
use crate::consensus::ledger::{Ledger, Segment, counts_of_prefix};
use crate::protocol::agreed::height::HeightSettings;
use crate::protocol::in_process::Cache;
use crate::protocol::rules::Rules;
use crate::protocol::run_state::state::RunState;

/// The signature of records that only a certificate covers.
pub(in crate::protocol) const UNSIGNED: Signature = Signature([0; 64]);

/// The heights that a node keeps in memory.
#[derive(Default)]
pub(super) struct Heights(BTreeMap<u64, HeightState>);

/// Everything about one height.
#[derive(Clone, Debug)]
pub(in crate::protocol) struct HeightState {
    pub(super) settings: Arc<HeightSettings>,
    pub(super) ledger: Ledger,
    /// The requests to change members or voters.
    pub(in crate::protocol) controls: BTreeMap<ControlKey, Control>,
    pub(in crate::protocol) agreement: Agreement,
    pub(super) certified: Option<Decided>,
    /// When it was complete here, as far as this node can tell. Then this node adds no more records.
    pub(super) complete_at: Option<Time>,
}

/// What was decided.
#[derive(Clone, Debug)]
pub(super) struct Decided {
    pub(super) block: Arc<Proposal>,
    pub(super) digest: ProposalDigest,
}

impl Heights {
    pub(super) fn get(&self, height: u64) -> Option<&HeightState> {
        self.0.get(&height)
    }

    pub(super) fn get_mut(&mut self, height: u64) -> Option<&mut HeightState> {
        self.0.get_mut(&height)
    }

    /// The heights in which records are taken.
    pub(super) fn open<'a>(
        &'a self,
        chain: &Chain,
    ) -> impl Iterator<Item = &'a HeightState> + use<'a> {
        self.0.range(chain.open()).map(|(_, height)| height)
    }

    /// Opens the heights in which records are taken now, and begins the next decision.
    pub(super) fn follow(&mut self, rules: &Rules, chain: &Chain) {
        for height in chain.open() {
            if self.0.contains_key(&height) {
                continue;
            }
            let Some(settings) = chain.state().settings(rules, height) else { break };
            self.0.insert(height, HeightState::new(settings));
        }
        if let Some(lowest) = self.0.get_mut(&chain.certified()) {
            lowest.agreement.begin(chain.state().electorate(rules));
        }
    }

    /// Drops the heights before this one.
    pub(super) fn forget(&mut self, oldest: u64) {
        self.0 = self.0.split_off(&oldest);
    }

    /// The last heights before a snapshot with this state.
    pub(super) fn before(
        rules: &Rules,
        state: &RunState,
        blocks: &[CertifiedBlock],
    ) -> Result<Heights, String> {
        let past = |certified: &CertifiedBlock| {
            let settings = state.settings(rules, certified.height);
            let settings = settings.ok_or("what a height follows from is missing")?;
            let opened = certified.open(settings.roster_len, settings.limits);
            let (ledger, block) = opened.map_err(|error| error.to_string())?;
            let decided = Some(Decided { digest: block.digest(), block: Arc::new(block) });
            let past = HeightState { ledger, certified: decided, ..HeightState::new(settings) };
            Ok((certified.height, past))
        };
        blocks.iter().map(past).collect::<Result<_, _>>().map(Heights)
    }
}

impl HeightState {
    fn new(settings: HeightSettings) -> HeightState {
        HeightState {
            ledger: Ledger::new(settings.roster_len),
            settings: Arc::new(settings),
            controls: BTreeMap::new(),
            agreement: Agreement::default(),
            certified: None,
            complete_at: None,
        }
    }

    /// Makes the records that a block counts of a ledger those of this height, for ever.
    pub(super) fn settle(&mut self, block: &Arc<Proposal>, mut ledger: Ledger) {
        for (origin, &len) in (0..).map(Origin).zip(&block.lens) {
            let len = len as usize;
            let Some(segment) = ledger.segment(origin).filter(|held| held.bytes.len() > len) else {
                continue;
            };
            // A prefix has no signature of its own. The certificate covers it.
            let prefix = Segment {
                counts: counts_of_prefix(&segment.counts, len),
                bytes: segment.bytes[..len].to_vec(),
                closed: true,
                tag: segment.tag,
                signature: UNSIGNED,
            };
            ledger.set_certified(origin, (len > 0).then_some(prefix));
        }
        self.ledger = ledger;
        self.agreement.end();
        self.controls.clear();
        self.certified = Some(Decided { digest: block.digest(), block: Arc::clone(block) });
    }

    /// A certified height in the form that other nodes need.
    pub(super) fn export(&self, cache: Option<&Cache>) -> CertifiedBlock {
        let Decided { block, digest } = self.certified.as_ref().expect("only certified heights");
        let segments = || {
            let segments = (0..self.ledger.roster_len() as u16).filter_map(|origin| {
                let segment = self.ledger.segment(Origin(origin))?;
                (!segment.bytes.is_empty()).then(|| CertifiedSegment {
                    origin,
                    tag: segment.tag,
                    counts: segment.counts.clone(),
                    bytes: segment.bytes.clone(),
                })
            });
            segments.collect()
        };
        let decision = self.agreement.decision().expect("a certified height was decided");
        let height = self.settings.height;
        CertifiedBlock {
            height,
            segments: match cache {
                Some(cache) => cache.lock().export(height, *digest, segments),
                None => Arc::new(segments()),
            },
            equivocators: block.equivocators.iter().map(|origin| origin.0).collect(),
            controls: block.controls.clone(),
            clock: block.clock,
            voters: block.voters,
            view: decision.decided().map_or(0, |(view, _)| view),
            finals: decision.finals().map(|(origin, signature)| (origin.0, signature)).collect(),
        }
    }
}
