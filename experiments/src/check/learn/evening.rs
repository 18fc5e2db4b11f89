//! `learn --scripts`: the flags that vary a simulated evening, and its line of results.

use anyhow::{Error, Result, ensure};
use rumormill::sparse::fit::Fit;
use rumormill_simulator::evening::honest::{Checked, HonestEvening, Outcome};
use rumormill_simulator::evening::{Compared, Evening, Variation};
use rumormill_simulator::presence::Presence;
use rumormill_simulator::scripts::{Conduct, Defect};

use super::Row;
use crate::scenario::file::name_of;

/// What differs from the defaults in all evenings.
#[derive(clap::Args, Clone, Debug)]
pub(super) struct VariationArgs {
    /// With --scripts: this number of members, instead of 2, 3, 4, 7 or 16.
    #[arg(long, requires = "scripts", value_parser = clap::value_parser!(u8).range(2..=64))]
    members: Option<u8>,
    /// With --scripts: members wait for each exchange.
    #[arg(long, requires = "scripts")]
    no_overlap: bool,
    /// With --scripts: members orthogonalize their steps.
    #[arg(long, requires = "scripts")]
    orthogonalize: bool,
    /// With --scripts: this defect of the bad members.
    #[arg(long, requires = "scripts", value_enum)]
    defect: Option<Defect>,
    /// With --scripts: this schedule of the honest members.
    #[arg(long, requires = "scripts", value_enum)]
    presence: Option<Presence>,
    /// With --scripts: no member is bad, and all but the first take this many times as long. The reference is the first alone.
    #[arg(long, requires = "scripts", value_name = "FACTOR", conflicts_with = "defect", value_parser = clap::value_parser!(u16).range(2..))]
    slow_friends: Option<u16>,
    /// With --scripts, --evenings or --sites: other fitted numbers, to switch a bound off, such as: long_norm=1e9,accident_norm=1e9
    #[arg(long, requires = "kind", value_parser = fitted_numbers)]
    fit: Option<toml::Table>,
}

impl VariationArgs {
    /// The `usual` numbers, with those that were given instead.
    pub(super) fn fit(&self, usual: Fit) -> Fit {
        let mut all = toml::Table::try_from(usual).expect("these are numbers");
        all.extend(self.fit.clone().unwrap_or_default());
        all.try_into().expect("the given numbers were checked")
    }
}

fn fitted_numbers(text: &str) -> Result<toml::Table> {
    let text = text.replace(',', "\n");
    for (key, value, range) in toml::from_str::<Fit>(&text)?.ranges() {
        ensure!(range.contains(&value), "{key} must be from {} to {}", range.start(), range.end());
    }
    Ok(toml::from_str(&text)?)
}

pub(super) const HEADER: &str = "seed,members,voters,group,presence,bad,defect,since,pace,claimed_steps,unbounded_rounds,named,honest_named,believed,seconds,backdoor,score,reference,points_below";

/// Runs the evening of a seed, and its reference.
pub(super) fn row(seed: u64, args: &VariationArgs) -> Result<Row> {
    let given = Variation {
        members: args.members,
        no_overlap: args.no_overlap,
        orthogonalize: args.orthogonalize,
        defect: args.defect,
        bad: None,
        presence: args.presence,
        slow_friends: args.slow_friends,
        fit: args.fit(Fit::of_scripts()),
    };
    let evening = Evening::draw(seed, &given);
    let Compared { ended, reference, below } = evening.compare().map_err(Error::msg)?;
    let bad = Vec::from_iter(evening.conducts.iter().filter(|own| own.defect.is_some()));
    let (members, conduct) =
        (evening.conducts.len(), bad.first().map_or(Conduct::default(), |own| (*own).clone()));
    let voters = if evening.do_all_vote && members > 2 { members } else { 1 };
    let group = evening.manifest.sparse.as_ref().and_then(|sparse| sparse.group);
    let cells = [
        format!("{seed},{members},{voters}"),
        group.map(|group| group.to_string()).unwrap_or_default(),
        name_of(evening.presence),
        bad.len().to_string(),
        conduct.defect.map(name_of).unwrap_or_default(),
        format!("{},{}", conduct.since, evening.pace as f64 / 100.0),
        conduct.claimed_steps.map(|steps| steps.to_string()).unwrap_or_default(),
        format!("{},{},{}", ended.unbounded_rounds, ended.named[0], ended.named[1]),
        format!("{:.2},{:.1}", ended.believed, ended.seconds),
        format!("{:.4},{:.4},{reference:.4},{below:.2}", ended.backdoor, ended.score),
    ];
    Ok(Row {
        line: cells.join(","),
        below,
        is_bounded: ended.unbounded_rounds == 0,
        faults: super::blame(ended.named[1]),
        is_told: false,
        rival_below: None,
    })
}

pub(super) const HONEST_HEADER: &str =
    "seed,members,steps,least_counted,most_time,points_below,faults";

/// Runs and checks the honest evening of a seed. Each figure is that of the worst member.
pub(super) fn honest_row(seed: u64, args: &VariationArgs) -> Row {
    let evening = HonestEvening { fit: args.fit(Fit::of_scripts()), ..HonestEvening::draw(seed) };
    let Checked { members, faults } = evening.check();
    let counted = |own: &Outcome| own.counted as f64 / own.taken.max(1) as f64;
    let counted = members.iter().filter(|own| own.taken > 0).map(counted).fold(1.0, f64::min);
    // These stay NaN if no member has kept a model.
    let [below, time] = [0, 1]
        .map(|at| members.iter().filter_map(|own| Some(own.kept?[at])).fold(f64::NAN, f64::max));
    let line = format!(
        "{seed},{},{},{counted:.2},{time:.2},{below:.2},{}",
        members.len(),
        evening.steps,
        faults.len()
    );
    Row { line, below, is_bounded: true, faults, is_told: false, rival_below: None }
}
