//! Which network was quickest and cheapest, and whether the seeds can tell.

use bytesize::ByteSize;
use rumormill_topology::rate::RateScheme;

use super::entry::{Comparison, Entry};
use crate::verdict::spent::Spent;

/// Two sets of this number of seeds lie wholly apart by chance in one of ten comparisons. Fewer
/// seeds tell nothing.
const SEEDS_MIN: usize = 3;

/// The heads of [`cells`].
pub(super) const COLUMNS: [&str; 7] =
    ["graph", "nodes", "rates", "seconds", "bytes sent", "exchanges", "last score"];

/// One of the things that runs spend.
struct Cost {
    best: &'static str,
    of: fn(&Spent) -> f64,
    text: fn(f64) -> String,
}

const TIME: Cost = Cost { best: "Quickest", of: |spent| spent.seconds, text: seconds };
const BYTES: Cost = Cost { best: "Cheapest", of: |spent| spent.bytes, text: bytes };

fn seconds(seconds: f64) -> String {
    let decimals = if seconds < 10.0 { 2 } else { 1 };
    format!("{seconds:.decimals$} s")
}

fn bytes(bytes: f64) -> String {
    ByteSize(bytes as u64).display().si().to_string()
}

/// What the seeds of a network have spent until the target.
struct Range {
    label: String,
    seeds: usize,
    least: f64,
    mean: f64,
    most: f64,
}

impl Cost {
    /// `None` unless all runs have reached the target.
    fn range(&self, entry: &Entry, target: f64) -> Option<Range> {
        let all: Option<Vec<Spent>> = entry.figures(target).to_target.into_iter().collect();
        let all: Vec<f64> = all?.iter().map(self.of).collect();
        Some(Range {
            label: entry.label(),
            seeds: all.len(),
            least: all.iter().copied().reduce(f64::min)?,
            mean: all.iter().sum::<f64>() / all.len() as f64,
            most: all.iter().copied().reduce(f64::max)?,
        })
    }

    fn cell(&self, entry: &Entry, target: f64) -> Option<String> {
        let Range { seeds, least, mean, most, .. } = self.range(entry, target)?;
        let [least, mean, most] = [least, mean, most].map(self.text);
        Some(if seeds > 1 { format!("{mean} ({least} to {most})") } else { mean })
    }

    /// A sentence on the best of these ranges. `None` if there is none.
    fn sentence(&self, mut ranges: Vec<Range>) -> Option<String> {
        ranges.sort_by(|a, b| a.mean.total_cmp(&b.mean));
        let (best, others) = ranges.split_first()?;
        let winner = format!("{} was {} ({})", self.best, best.label, (self.text)(best.mean));
        let Some(next) = others.first() else { return Some(format!("{winner}.")) };
        let doubt = if ranges.iter().any(|range| range.seeds < SEEDS_MIN) {
            format!("fewer than {SEEDS_MIN} seeds cannot tell")
        } else if let Some(rival) = others.iter().find(|other| other.least <= best.most) {
            if rival.label == next.label {
                "the seeds cannot tell these two apart".into()
            } else {
                format!("the seeds cannot tell it from {}", rival.label)
            }
        } else {
            "all its seeds beat all others, so the seeds can tell".into()
        };
        Some(format!("{winner}, before {} ({}); {doubt}.", next.label, (self.text)(next.mean)))
    }
}

/// An entry's row of a table. The costs are those of an average node until the target.
pub(super) fn cells(comparison: &Comparison, entry: &Entry) -> [String; 7] {
    let target = comparison.target;
    let figures = entry.figures(target);
    let reached: Vec<Spent> = figures.to_target.iter().flatten().copied().collect();
    let missed =
        || format!("{} of {} runs miss it", entry.runs.len() - reached.len(), entry.runs.len());
    let is_reached = reached.len() == entry.runs.len();
    [
        entry.name.clone(),
        entry.graph.topology.node_count().to_string(),
        entry.graph.rates.to_string(),
        TIME.cell(entry, target).unwrap_or_else(missed),
        BYTES.cell(entry, target).unwrap_or("-".into()),
        if is_reached { format!("{:.0}", Spent::mean(&reached).exchanges) } else { "-".into() },
        comparison.score_text(figures.score),
    ]
}

/// What DADAO's rates are worth on each graph of a `case` that has uniform ones, too.
pub(super) fn worth_of_rates(comparison: &Comparison, case: &[&Entry]) -> Option<String> {
    let with = |rates| case.iter().filter(move |entry| entry.graph.rates == rates);
    let on_graph = |optimal: &&Entry| {
        let uniform = with(RateScheme::Uniform).find(|uniform| uniform.name == optimal.name)?;
        let ours = TIME.range(optimal, comparison.target)?;
        let theirs = TIME.range(uniform, comparison.target)?;
        let are_apart = ours.most < theirs.least || theirs.most < ours.least;
        let can_tell = are_apart && ours.seeds.min(theirs.seeds) >= SEEDS_MIN;
        let doubt = if can_tell { "" } else { " (the seeds cannot tell)" };
        let ratio = ours.mean / theirs.mean;
        ratio.is_finite().then(|| format!("{ratio:.2} on {}{doubt}", optimal.name))
    };
    let ratios: Vec<String> = with(RateScheme::Optimal).filter_map(on_graph).collect();
    (!ratios.is_empty())
        .then(|| format!("Time with optimal rates, if uniform ones take 1: {}.", ratios.join(", ")))
}

/// The conclusion from the entries of a `case`.
pub(super) fn conclusion(comparison: &Comparison, case: &[&Entry]) -> String {
    let target = comparison.target;
    let score = comparison.score_text(target);
    let sentence = |cost: Cost| {
        cost.sentence(case.iter().filter_map(|entry| cost.range(entry, target)).collect())
    };
    let (Some(quickest), Some(cheapest)) = (sentence(TIME), sentence(BYTES)) else {
        return format!(
            "No network has reached {score} in all its runs; --target sets another score."
        );
    };
    let missing = case.iter().filter(|entry| TIME.range(entry, target).is_none()).count();
    match (case, missing) {
        ([only], _) => {
            let [_, _, _, time, bytes, ..] = cells(comparison, only);
            format!("{} has reached {score} in {time}, and a node has sent {bytes}.", only.label())
        }
        (_, 0) => format!("To a score of {score}: {quickest} {cheapest}"),
        _ => format!(
            "To a score of {score}, which {missing} of the {} networks have missed: {quickest} {cheapest}",
            case.len()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentence(ranges: &[(usize, f64, f64)]) -> String {
        let range = |(label, &(seeds, least, most)): (char, &(usize, f64, f64))| Range {
            label: label.into(),
            seeds,
            least,
            mean: least.midpoint(most),
            most,
        };
        TIME.sentence(('a'..).zip(ranges).map(range).collect()).unwrap()
    }

    #[test]
    fn seeds_can_tell_only_if_they_are_enough_and_lie_apart() {
        let apart = sentence(&[(3, 4.0, 6.0), (3, 1.0, 3.0)]);
        assert!(apart.starts_with("Quickest was b (2.00 s), before a (5.00 s); all"), "{apart}");
        assert!(sentence(&[(2, 4.0, 6.0), (2, 1.0, 3.0)]).ends_with("seeds cannot tell."));
        let wide = sentence(&[(3, 4.0, 6.0), (3, 1.0, 3.0), (3, 2.0, 20.0)]);
        assert!(wide.ends_with("cannot tell it from c."), "{wide}");
    }
}
