//! Divides the time of a round's exchange into a fixed part and a part for each byte. From these,
//! the [plan](crate::sparse::plan) predicts the time of other records.

use super::agreed::SparseRules;
use crate::protocol::blobs::is_small;
use crate::protocol::method::Context;
use crate::protocol::rules::MethodRules;

/// A transfer takes as long as if a record had this many more bytes. A short record is late
/// because of other frames, or lost ones.
const GOSSIP_BYTES: f64 = 2048.0;

/// The overhead per pushed record and neighbor, in bytes: a commitment, two votes and headers.
const DIRECT_BYTES: f64 = 640.0;

/// The times of a round's exchange, in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    pub(super) latency_s: f64,
    pub(super) byte_s: f64,
    /// Of the whole records.
    pub(super) transfer_s: f64,
}

/// What a node has seen of an exchange.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    record_len: f64,
    were_pushed: bool,
    /// From the first news of a record to its last piece.
    transfer_s: f64,
    /// From the last record to the certificate.
    decision_s: f64,
    round_trip_s: f64,
    /// The time in which the node's upload limit lets it send all copies of a byte.
    limited_byte_s: f64,
}

impl Observed {
    /// The round that was certified just now, whose decision has taken this time.
    pub(super) fn of_last_round(node: Context<'_>, decision_s: f64) -> Option<Observed> {
        let height = node.deciding.certified() - 1;
        let settings = node.deciding.settings(height)?;
        let named = SparseRules.blobs(settings, node.deciding.ledger(height)?);
        let mut took_s = Vec::from_iter(named.iter().filter_map(|(_, id)| node.blobs.took_s(id)));
        took_s.sort_by(f64::total_cmp);
        let me = node.deciding.origin(&node.run.me);
        let has_sent = named.iter().any(|(origin, _)| Some(*origin) == me);
        // A friend that has missed the round needs the record, too. If its time did not count,
        // records would grow until that friend could never catch up.
        let others = if has_sent { (named.len() - 1).max(1) } else { 0 };
        let copies = others.min(node.neighbors.greeted().count()) as f64;
        Some(Observed {
            record_len: settings.sparse().record_len.into(),
            were_pushed: node.neighbors.is_direct_at(height)
                && named.iter().all(|(_, id)| is_small(id)),
            transfer_s: took_s.get(took_s.len() * 3 / 4).copied().unwrap_or(0.0),
            decision_s,
            round_trip_s: node.neighbors.round_trip_s(),
            limited_byte_s: node.run.config.up_limit_bytes_per_s.map_or(0.0, |rate| copies / rate),
        })
    }

    /// An upload limit lets a short record pass at once, and delays the votes behind it. That looks
    /// like latency, and the plan would choose ever longer records. So a known limit counts instead.
    pub(super) fn exchange(&self) -> Exchange {
        let measured = self.measured();
        let byte_s = self.limited_byte_s;
        if byte_s <= measured.byte_s {
            return measured;
        }
        let hidden_s = (byte_s - measured.byte_s) * self.record_len;
        let latency_s = (measured.latency_s - hidden_s).max(self.bytes_besides() * byte_s);
        Exchange { latency_s, byte_s, transfer_s: self.transfer_s.max(byte_s * self.record_len) }
    }

    fn bytes_besides(&self) -> f64 {
        if self.were_pushed { DIRECT_BYTES } else { GOSSIP_BYTES }
    }

    fn measured(&self) -> Exchange {
        let Observed { transfer_s, round_trip_s, .. } = *self;
        // A commitment takes half a round trip, and the request for its record a whole one.
        let request_s = if self.were_pushed { 0.0 } else { round_trip_s };
        let latency_s = self.decision_s + transfer_s.min(request_s) + 0.5 * round_trip_s;
        let besides = self.bytes_besides();
        let byte_s = (transfer_s - request_s).max(0.0) / (self.record_len + besides);
        Exchange { latency_s: latency_s + besides * byte_s, byte_s, transfer_s }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The record has arrived at once, and the votes were slow.
    const BURST: Observed = Observed {
        record_len: 2000.0,
        were_pushed: true,
        transfer_s: 0.0,
        decision_s: 0.3,
        round_trip_s: 0.0,
        limited_byte_s: 0.0,
    };

    /// The latency, and the time of 1,000 bytes.
    fn milliseconds(observed: Observed) -> [f64; 2] {
        let Exchange { latency_s, byte_s, .. } = observed.exchange();
        [(1e3 * latency_s).round(), (1e6 * byte_s).round()]
    }

    #[test]
    fn a_known_upload_limit_is_not_mistaken_for_latency() {
        assert_eq!(milliseconds(BURST), [300.0, 0.0]);
        assert_eq!(milliseconds(Observed { limited_byte_s: 1e-4, ..BURST }), [100.0, 100.0]);
    }

    #[test]
    fn a_link_that_is_slower_than_its_limit_counts_as_measured() {
        let slow = Observed { transfer_s: 2.64, limited_byte_s: 1e-4, ..BURST };
        assert_eq!(milliseconds(slow), [940.0, 1000.0]);
    }
}
