//! The machines of sites that train by SPSA, and whether each site's work counts.

use rumormill::base::sample::KeyedRng;
use rumormill::base::time::Time;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::{RowCache, Simulation};
use rumormill_simulator::trainer::ModelTrainer;

use super::{chance, log_uniform};

/// Each site must have this part of the counted probes of the site with the most.
const SHARE_MIN: f64 = 0.8;

/// The common model may be this number of points worse than the reference on the rows of a site.
const OWN_POINTS_MAX: f64 = 10.0;

/// With fewer rows, chance decides how well any model does on those of a site.
const JUDGED_ROWS_MIN: usize = 100;

/// Lets one site be far away in half of all runs. In half of all runs, rows are costly until they
/// are in a cache, as the texts of a linear head are. The sites have these numbers of `rows`.
pub(super) fn draw(network: &mut Simulation<ModelTrainer>, rows: &[usize], rng: &mut KeyedRng) {
    if chance(rng, 0.5) {
        let far = rng.index(rows.len() as u32) as usize;
        let latency = Time::from_secs_f64(log_uniform(rng, 0.03, 0.15));
        let link = LinkModel { latency, ..network.links.model.clone() };
        for other in (0..rows.len()).filter(|other| *other != far) {
            network.links.edges.insert((far.min(other), far.max(other)), link.clone());
        }
    }
    if chance(rng, 0.5) {
        let passes = log_uniform(rng, 10.0, 100.0);
        for (node, rows) in network.nodes.iter_mut().zip(rows) {
            let row_time = Time::from_secs_f64(passes * node.pass_time.as_secs_f64());
            node.row_cache = Some(RowCache::new(*rows, row_time));
        }
    }
}

/// How an honest site has fared.
pub(super) struct Fared {
    pub(super) site: usize,
    pub(super) rows: usize,
    /// Its probes that have counted.
    pub(super) probes: u64,
    /// The points by which the common model is below the reference on fresh rows of this site.
    pub(super) points_below: f64,
}

/// The counted probes of the site with the fewest, as a part of those of the site with the most.
pub(super) fn least_share(sites: &[Fared]) -> f64 {
    let probes = || sites.iter().map(|site| site.probes);
    probes().min().unwrap_or(0) as f64 / probes().max().unwrap_or(0).max(1) as f64
}

/// What does not hold for these sites, each beginning with its kind.
pub(super) fn faults(sites: &[Fared]) -> Vec<String> {
    let share = least_share(sites);
    let mut faults = Vec::new();
    if share < SHARE_MIN {
        faults.push(format!("share: a site has {:.0} % of another one's probes", 100.0 * share));
    }
    for Fared { site, rows, points_below, .. } in sites {
        if *rows >= JUDGED_ROWS_MIN && *points_below > OWN_POINTS_MAX {
            faults.push(format!("own score: site {site} is {points_below:.1} points below"));
        }
    }
    faults
}
