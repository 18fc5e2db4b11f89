//! Other ways to train on the sites' rows. They have a trusted server, whole vectors and no delays.
//!
//! In each round, a site takes steps in proportion to its rows, from the common model on. The server adds the sum of all changes, divided
//! by the sum of the sites' parts of a round. So each row counts the same.

use std::sync::Arc;

use anyhow::Result;
use rumormill::base::sample::KeyedRng;
use rumormill::data::Dataset;
use rumormill::model::objective::{Objective, Scratch, Split, TableModel};
use rumormill_node::prepare::prepared::Prepared;

/// The number of rounds, unless the run has fewer steps.
const ROUNDS: u64 = 100;

/// The learning rates of SGD that are tried.
const RATES: [f64; 3] = [0.03, 0.1, 0.4];

/// A method of federated learning.
#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(super) enum Rival {
    /// Local SGD (McMahan et al. 2017).
    Fedavg,
    /// Local SGD, with Adam at the server (Reddi et al. 2021).
    Fedadam,
    /// Local SGD with a correction of each site's drift (Karimireddy et al. 2020).
    Scaffold,
    /// Local steps that are divided by one second moment, which all sites share (Chen et al. 2020).
    SharedMoment,
}

impl Rival {
    /// Accuracy or R² on the fresh rows, with the best learning rate by these rows. It has the model and the steps of the run.
    pub(super) fn score(
        self,
        run: &Prepared,
        sites: &[Arc<Dataset>],
        pooled: &Arc<Dataset>,
    ) -> Result<f64> {
        let plain =
            |own: &Arc<Dataset>| Arc::new(Dataset { logit_offsets: Vec::new(), ..(**own).clone() });
        let models = sites
            .iter()
            .map(|own| TableModel::new(&run.spec, plain(own)))
            .collect::<Result<Vec<_>, _>>()?;
        let judge = TableModel::new(&run.spec, Arc::clone(pooled))?;
        let score = |rate: f64| {
            let params =
                Vec::from_iter(self.train(run, &models, rate).iter().map(|param| *param as f32));
            judge.evaluate(&params, Split::Test, &mut Scratch::default()).accuracy
        };
        Ok(RATES.map(score).into_iter().fold(f64::NEG_INFINITY, f64::max))
    }

    fn train(self, run: &Prepared, sites: &[TableModel], rate: f64) -> Vec<f64> {
        let all_steps =
            run.manifest.sparse.as_ref().map_or(run.manifest.rounds, |sparse| sparse.steps);
        let (rounds, rows) =
            (ROUNDS.min(all_steps), |site: &TableModel| site.dataset().train.rows());
        let (most, all) = (
            sites.iter().map(rows).max().unwrap_or(1) as f64,
            sites.iter().map(rows).sum::<usize>() as f64,
        );
        let steps = all_steps as f64 / rounds as f64;
        let mut common =
            Vec::from_iter(sites[0].base(run.manifest.seed).into_iter().map(f64::from));
        let zeros = || vec![0.0; sites[0].dim()];
        // Of the gradients of all sites, the mean in the last round, and the running mean and square. Then each site's own mean.
        let (mut usual, mut mean, mut square, mut drifts) =
            (zeros(), zeros(), zeros(), vec![zeros(); sites.len()]);
        let (mut rng, mut scratch, mut grads) = (
            KeyedRng::from_seed("rumormill v21 rivals", run.manifest.seed, 0),
            Scratch::default(),
            zeros(),
        );
        for round in 0..rounds {
            let decay = (1.0 - round as f64 / rounds as f64).min(0.3) / 0.3;
            let size = |index: usize| match self {
                Rival::SharedMoment if round > 0 => 30.0 * (f64::sqrt(square[index]) + 1e-3),
                _ => 1.0,
            };
            let sizes = Vec::from_iter((0..common.len()).map(size));
            let local_rate = decay * if self == Rival::Fedadam { RATES[0] } else { rate };
            let (mut means, mut squares, mut change) = (zeros(), zeros(), zeros());
            for (site, drift) in sites.iter().zip(&mut drifts) {
                let due = steps * rows(site) as f64 / most;
                let (taken, weight, mut own, mut own_mean) =
                    (due.ceil(), rows(site) as f64 / all, common.clone(), zeros());
                for _ in 0..taken as usize {
                    let batch = Vec::from_iter(
                        (0..run.manifest.batch).map(|_| rng.index(rows(site) as u32)),
                    );
                    site.gradient(&own, &batch, &mut grads, &mut scratch);
                    for (index, grad) in grads.iter().enumerate() {
                        let correction =
                            if self == Rival::Scaffold { usual[index] - drift[index] } else { 0.0 };
                        own[index] -= local_rate * due / taken * (grad + correction) / sizes[index];
                        own_mean[index] += grad / taken;
                        squares[index] += weight * grad * grad / taken;
                    }
                }
                for index in 0..own.len() {
                    change[index] += (own[index] - common[index]) * most / all;
                    means[index] += weight * own_mean[index];
                }
                *drift = own_mean;
            }
            let new = 1.0 / (round + 1).min(10) as f64;
            for index in 0..common.len() {
                let squared =
                    if self == Rival::Fedadam { means[index].powi(2) } else { squares[index] };
                mean[index] += new.max(0.3) * (means[index] - mean[index]);
                square[index] += new * (squared - square[index]);
                common[index] += match self {
                    Rival::Fedadam => {
                        -decay * rate / 4.0 * mean[index] / (square[index].sqrt() + 1e-3)
                    }
                    _ => change[index],
                };
            }
            usual = means;
        }
        common
    }
}
