//! What joining has brought a member with own rows: the common model beside one of its rows alone.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use rumormill::data::{Dataset, excerpt};
use rumormill::run::failure::is_worse_than_alone;
use rumormill::run::manifest::Manifest;

use crate::daemon::compute::OnModel;
use crate::daemon::report::measure::Measure;
use crate::prepare::own_rows;
use crate::prepare::prepared::Prepared;

/// Lets a node tell its gain after `on_model`, at the end of its run. The receiver gets the score of the model of its rows alone.
pub(crate) fn after(
    on_model: OnModel,
    prepared: &Prepared,
    is_wanted: bool,
) -> (OnModel, Receiver<f64>) {
    let ((found, alone), manifest) = (channel(), &prepared.manifest);
    if !is_wanted || !manifest.has_own_rows() {
        return (on_model, alone);
    }
    let (dataset, manifest) = (Arc::clone(&prepared.dataset), manifest.clone());
    let tell: OnModel = Box::new(move |model| {
        let common = model.is_finished.then_some((model.test.accuracy, model.test.loss));
        on_model(model);
        if let Some(common) = common {
            let score = tell(&dataset, &manifest, common);
            // The node may have ended.
            let _ = score.map(|score| found.send(score));
        }
    });
    (tell, alone)
}

/// Says how the common model does on a member's held-out rows, by its score and its loss. Returns the score of a model of these
/// rows alone, if that takes only seconds.
pub(crate) fn tell(
    dataset: &Dataset,
    manifest: &Manifest,
    (score, loss): (f64, f64),
) -> Option<f64> {
    let (alone, measure) = (own_rows::alone(dataset, manifest.seed), Measure::new(&manifest.model));
    let beside = alone.as_ref().map(|alone| {
        format!("; a model of its rows alone has {}", measure.quality(alone.accuracy, alone.loss))
    });
    // A time limit may have left some rows out.
    let rows = if manifest.time_limit_ms > 0 {
        String::new()
    } else {
        format!("{} ", dataset.test.rows())
    };
    say!(
        "{}: on its {rows}held-out rows, the common model has {}{}",
        excerpt(&dataset.name),
        measure.quality(score, loss),
        beside.unwrap_or_default()
    );
    if alone.as_ref().is_some_and(|alone| is_worse_than_alone(dataset, score, alone.accuracy)) {
        say!(
            "warning: the common model is clearly worse on the rows of {} than a model of these rows alone. Likely causes: other units or \
             codes than the other members have, labels that mean something else, or classes that are far more common here. Compare \
             `rumormill look FILE` with theirs; `rumormill local --data FILE` trains a model of your own",
            excerpt(&dataset.name)
        );
    }
    alone.map(|alone| alone.accuracy)
}
