//! What joining has brought a member with own rows: the common model beside one of its rows alone.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use rumormill::data::{Dataset, excerpt};

use crate::config::own_rows;
use crate::config::prepared::Prepared;
use crate::daemon::compute::OnModel;
use crate::daemon::report::view::Measure;

/// Lets a node tell its gain after `on_model`, at the end of its run. The receiver gets the score of the model of its rows alone.
pub(super) fn after(
    on_model: OnModel,
    prepared: &Prepared,
    is_wanted: bool,
) -> (OnModel, Receiver<f64>) {
    let ((found, alone), manifest) = (channel(), &prepared.manifest);
    if !is_wanted || !manifest.has_own_rows() {
        return (on_model, alone);
    }
    let (dataset, seed, measure) =
        (Arc::clone(&prepared.dataset), manifest.seed, Measure::new(&manifest.model));
    let tell: OnModel = Box::new(move |model| {
        let common = model.is_finished.then_some((model.test.accuracy, model.test.loss));
        on_model(model);
        if let Some(common) = common {
            let score = tell(&dataset, measure, common, seed);
            // The node may have ended.
            let _ = score.map(|score| found.send(score));
        }
    });
    (tell, alone)
}

/// Says how the common model does on a member's held-out rows, by its score and its loss. Returns the score of a model of these
/// rows alone, if that takes only seconds.
pub(super) fn tell(
    dataset: &Dataset,
    measure: Measure,
    (score, loss): (f64, f64),
    seed: u64,
) -> Option<f64> {
    let alone = own_rows::alone(dataset, seed);
    let beside = alone.as_ref().map(|alone| {
        format!("; a model of its rows alone has {}", measure.quality(alone.accuracy, alone.loss))
    });
    eprintln!(
        "{}: on its {} held-out rows, the common model has {}{}",
        excerpt(&dataset.name),
        dataset.test.rows(),
        measure.quality(score, loss),
        beside.unwrap_or_default()
    );
    alone.map(|alone| alone.accuracy)
}
