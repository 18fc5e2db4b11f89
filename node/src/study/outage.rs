//! `--crash` and `--split`: nodes that are away, or cut off from the others, for a part of each run.

use std::collections::BTreeSet;
use std::str::FromStr;

use rumormill::base::time::Time;
use rumormill::data::listed;
use rumormill_simulator::network::{Action, Simulation};
use rumormill_simulator::trainer::ModelTrainer;
use rumormill_topology::Topology;

use crate::description::roles::{Nodes, find_all, label};

/// The value of one of these flags: `NODES:FROM[-TO]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Span {
    nodes: Vec<Nodes>,
    /// In percent of the run.
    from: u8,
    to: Option<u8>,
}

impl FromStr for Span {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Span, &'static str> {
        const FORM: &str =
            "give the nodes and the percent of the run, as in 2:20-40 or @a,@b:20-40";
        let (nodes, times) = text.rsplit_once(':').ok_or(FORM)?;
        let percent = |text: &str| text.trim_end_matches('%').parse::<u8>().map_err(|_| FORM);
        let (from, to) = match times.split_once('-') {
            Some((from, to)) => (percent(from)?, Some(percent(to)?)),
            None => (percent(times)?, None),
        };
        if !(1..100).contains(&from) || to.is_some_and(|to| to <= from || to > 100) {
            return Err("it must begin at 1 to 99 percent of the run, and end later, at up to 100");
        }
        let nodes = match nodes.strip_prefix('@') {
            Some(names) => names.split(",@").map(|name| Nodes::At(name.into())).collect(),
            None => vec![Nodes::Count(nodes.parse().ok().filter(|count| *count > 0).ok_or(FORM)?)],
        };
        Ok(Span { nodes, from, to })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display)]
enum Cause {
    #[display("--crash")]
    Crash,
    #[display("--split")]
    Split,
}

/// A span with its nodes in a graph.
#[derive(Clone)]
pub(super) struct Outage {
    cause: Cause,
    nodes: BTreeSet<usize>,
    from: u8,
    to: Option<u8>,
}

impl Outage {
    /// The outages of all flags. Counted nodes are those from index 1 on: the first node draws the
    /// curves, and counted liars are the last ones.
    ///
    /// # Errors
    /// Why they do not fit the graph or each other, as a message.
    pub(super) fn all(
        crashes: &[Span],
        splits: &[Span],
        topology: &Topology,
    ) -> Result<Vec<Outage>, String> {
        let crashes = crashes.iter().map(|span| (Cause::Crash, span));
        let mut all = Vec::<Outage>::new();
        for (cause, span) in crashes.chain(splits.iter().map(|span| (Cause::Split, span))) {
            let count = topology.node_count();
            let nodes = match &span.nodes[..] {
                [Nodes::Count(asked)] => (1..=count.min(*asked)).collect(),
                named => {
                    let names = Vec::from_iter(named.iter().filter_map(Nodes::name));
                    BTreeSet::from_iter(find_all(topology, &cause.to_string(), &names)?)
                }
            };
            let outage = Outage { cause, nodes, from: span.from, to: span.to };
            if outage.nodes.len() >= count {
                return Err(format!("{cause} names all {count} nodes; leave at least one out"));
            }
            if cause == Cause::Split && span.to.is_none() {
                return Err(
                    "--split needs an end, as in 3:20-40; a split that lasts is a graph of its own"
                        .into(),
                );
            }
            if all.iter().any(|other| other.overlaps(&outage)) {
                return Err(format!(
                    "{cause} begins again before it has ended; give it other times"
                ));
            }
            all.push(outage);
        }
        Ok(all)
    }

    /// Whether both split the network or crash a node at the same time.
    fn overlaps(&self, other: &Outage) -> bool {
        let begins_before = |a: &Outage, b: &Outage| b.to.is_none_or(|to| a.from < to);
        self.cause == other.cause
            && (self.cause == Cause::Split || !self.nodes.is_disjoint(&other.nodes))
            && begins_before(self, other)
            && begins_before(other, self)
    }

    /// What happens, for the line that describes a study.
    pub(super) fn statement(&self, topology: &Topology) -> String {
        let nodes = listed(self.nodes.iter().map(|&node| label(topology, node)));
        let state = if self.cause == Cause::Crash { "crashed" } else { "split off" };
        match self.to {
            Some(to) => format!("{nodes} {state} from {} to {to} % of each run", self.from),
            None => format!("{nodes} {state} for good at {} % of each run", self.from),
        }
    }

    /// Whether it is time for it in a run that has closed `rounds` of `all`.
    fn is_due(&self, rounds: u64, all: u64) -> bool {
        rounds > 0 && 100 * rounds >= u64::from(self.from) * all
    }

    /// Lets it begin now, and returns when it ends. The run may stand still meanwhile, so the end
    /// is planned by its pace, which is the time that it needs for one percent.
    fn begin(&self, network: &mut Simulation<ModelTrainer>, percent_s: f64) -> Time {
        let now = network.now;
        let end =
            self.to.map(|to| now + Time::from_secs_f64(f64::from(to - self.from) * percent_s));
        let actions = match self.cause {
            Cause::Split => vec![(Action::Partition(self.nodes.clone()), Action::Heal)],
            Cause::Crash => {
                let of_node = |&node| (Action::Crash { node, lost_tail: 0 }, Action::Start(node));
                self.nodes.iter().map(of_node).collect()
            }
        };
        for (first, last) in actions {
            network.plan(now, first);
            if let Some(end) = end {
                network.plan(end, last);
            }
        }
        end.unwrap_or(now)
    }

    /// Whether it must wait for the end of another outage, which was to end before it.
    fn follows(&self, other: &Outage) -> bool {
        other.to.is_some_and(|to| to <= self.from)
    }
}

/// The outages of one run.
pub(super) struct Schedule<'a> {
    /// Each with its end, once it has begun.
    outages: Vec<(&'a Outage, Option<Time>)>,
    /// The seconds for a percent of the run before the first outage.
    percent_s: Option<f64>,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(outages: &'a [Outage]) -> Schedule<'a> {
        Schedule { outages: outages.iter().map(|outage| (outage, None)).collect(), percent_s: None }
    }

    /// Begins the outages that are due in a run that has closed `rounds` of `all`.
    pub(super) fn advance(
        &mut self,
        network: &mut Simulation<ModelTrainer>,
        rounds: u64,
        all: u64,
    ) {
        for index in 0..self.outages.len() {
            let (outage, None) = self.outages[index] else { continue };
            let is_awaited = |(other, end): &(&Outage, Option<Time>)| {
                outage.follows(other) && end.is_none_or(|end| end >= network.now)
            };
            if outage.is_due(rounds, all) && !self.outages.iter().any(is_awaited) {
                let so_far_s = network.now.as_secs_f64() * all as f64 / (100 * rounds) as f64;
                let percent_s = *self.percent_s.get_or_insert(so_far_s);
                self.outages[index].1 = Some(outage.begin(network, percent_s));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rumormill_topology::format::parse;

    use super::*;

    fn said(crashes: &str, splits: &str) -> String {
        let line = parse("a b\nb host:1\nhost:1 d", None).unwrap().topology;
        let spans =
            |text: &str| text.split_whitespace().map(str::parse).collect::<Result<Vec<Span>, _>>();
        let read = || Outage::all(&spans(crashes)?, &spans(splits)?, &line);
        read().map_or_else(|problem| problem, |all| all[0].statement(&line))
    }

    #[test]
    fn an_outage_has_its_nodes_and_times_or_is_refused_with_the_reason() {
        for (crashes, splits, expected) in [
            ("2:20-40", "", "b, host:1 crashed from 20 to 40 %"),
            ("@d,@host:1:50% @a:10", "", "host:1, d crashed for good at 50 %"),
            ("", "@a:10-20 1:20-30", "a split off from 10 to 20 %"),
            ("2", "", "as in 2:20-40"),
            ("1:0-10", "", "begin at 1"),
            ("1:30-20", "", "end later"),
            ("4:20", "", "all 4 nodes"),
            ("@x:20", "", "--crash @x: there is no such node"),
            ("1:20 @b:60-70", "", "begins again"),
            ("", "1:20", "needs an end"),
            ("", "1:20-40 @a:30-50", "begins again"),
        ] {
            assert!(said(crashes, splits).contains(expected), "{}", said(crashes, splits));
        }
    }
}
