//! The training history: loss and accuracy over time. The node measures them now and then while it trains.

use std::collections::VecDeque;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rumormill::data::Dataset;
use rumormill::model::objective::Evaluation;
use rumormill::protocol::Protocol;
use tokio::sync::oneshot;
use tracing::warn;

use crate::daemon::compute::trainer::{Quality, Trainer};
use crate::daemon::report::classes::ClassReport;
use crate::daemon::report::left_out;
use crate::daemon::report::measure::Measure;
use crate::daemon::report::point::Point;
use crate::daemon::report::tensorboard;
use crate::daemon::sync::DiskResult;
use crate::storage::disk::Disk;

/// Minimum time between two measurements.
const PAUSE: Duration = Duration::from_secs(1);

/// That time at the host of a graph.
const GRAPH_PAUSE: Duration = Duration::from_millis(200);

/// A measurement may take one part in this number of the trainer's time: at first, and once there are some points.
const FIRST_SHARE: u32 = 12;
const LATER_SHARE: u32 = 50;

/// That number if the loss is costly. Its run has few probes, and each counts.
const COSTLY_SHARE: u32 = 150;

/// The pause also grows to one part in this number of the time since the start. So the file grows by the logarithm of the
/// time: about 3,000 lines in the first day, and 1,700 more in a month.
const DENSITY: u32 = 500;

/// Maximum number of points that are kept. With more, every second one is dropped.
const POINTS_MAX: usize = 256;

/// That number with a point for each height.
const TRACED_MAX: usize = 16_384;

/// Where measurements are written.
#[derive(Clone, Debug, Default)]
pub struct HistoryFiles {
    /// A file with a line of JSON for each. The curve is drawn next to it.
    pub metrics: Option<PathBuf>,
    /// A folder for TensorBoard.
    pub tensorboard: Option<PathBuf>,
}

/// The measurements of this node since its start.
pub(crate) struct History {
    pub(crate) points: Vec<Point>,
    /// The classes at the last measurement.
    pub(crate) classes: Option<ClassReport>,
    /// The first parameters of a black box then.
    pub(crate) parameters: Vec<(String, String)>,
    dataset: Arc<Dataset>,
    files: HistoryFiles,
    /// The measurements that the trainer owes, each with how the run stood when it was asked.
    asked: VecDeque<(Point, oneshot::Receiver<Quality>)>,
    due: Instant,
    /// Whether it measures after each height, whatever that costs.
    is_traced: bool,
    /// The number of heights that were certified when it last asked.
    certified: Option<u64>,
    left_out: left_out::Watch,
    /// Whether the final model was asked about. It changes no more.
    is_complete: bool,
}

impl History {
    pub(crate) fn new(mut files: HistoryFiles, dataset: Arc<Dataset>, is_traced: bool) -> History {
        files.tensorboard = files.tensorboard.and_then(|folder| {
            let file = tensorboard::new_file(&folder);
            let written = std::fs::create_dir_all(&folder)
                .and_then(|()| std::fs::write(&file, tensorboard::beginning()));
            written.inspect_err(|error| warn!("{}: {error}", file.display())).ok().map(|()| file)
        });
        History {
            points: Vec::new(),
            classes: None,
            parameters: Vec::new(),
            dataset,
            files,
            asked: VecDeque::new(),
            is_traced,
            certified: None,
            left_out: left_out::Watch::default(),
            due: Instant::now(),
            is_complete: false,
        }
    }

    /// For numbers to predict: the last root mean square error, in their unit.
    pub(crate) fn rmse(&self) -> Option<f64> {
        Some(self.points.last()?.loss.sqrt() / self.dataset.target?.0)
    }

    /// Keeps a point. Old ones become fewer.
    fn add(&mut self, point: Point) {
        if self.points.len() >= if self.is_traced { TRACED_MAX } else { POINTS_MAX } {
            let mut index = 0;
            self.points.retain(|_| {
                index += 1;
                index % 2 == 1
            });
        }
        self.points.push(point);
    }

    /// Takes a measurement that is ready, and asks for the next one when it is due.
    pub(crate) fn follow(
        &mut self,
        protocol: &Protocol,
        disk: &mut Disk<DiskResult>,
        trainer: &Trainer,
        age: Duration,
    ) {
        while let Some((standing, asked)) = self.asked.front_mut() {
            match asked.try_recv() {
                Ok(quality) => {
                    let standing = *standing;
                    self.due = Instant::now() + self.pause(protocol, quality.took, age);
                    self.note(protocol, disk, standing, quality);
                }
                Err(oneshot::error::TryRecvError::Empty) => break,
                // The trainer has ended, which the loop notices.
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
            self.asked.pop_front();
        }
        if !protocol.is_started() {
            return;
        }
        if !self.is_complete && self.is_due(protocol) {
            self.is_complete = protocol.is_finished();
            self.certified = Some(protocol.certified());
            self.asked.push_back((standing(protocol, age), trainer.quality()));
        }
        if let Some(metrics) = &self.files.metrics {
            for change in self.left_out.changes(protocol) {
                append(disk, metrics.with_file_name(left_out::FILE_NAME), json_line(&change));
            }
        }
    }

    /// The time until the next measurement, after one that `took` this long.
    fn pause(&self, protocol: &Protocol, took: Duration, age: Duration) -> Duration {
        let share = match protocol.manifest().costly() {
            Some(_) => COSTLY_SHARE,
            None => (25 * self.points.len() as u32).clamp(FIRST_SHARE, LATER_SHARE),
        };
        // The hosts of a graph are an experiment, whose curves are its result.
        let least = if protocol.manifest().graph.is_some() { GRAPH_PAUSE } else { PAUSE };
        least.max(share * took).max(age / DENSITY)
    }

    fn is_due(&self, protocol: &Protocol) -> bool {
        if self.is_traced {
            self.certified != Some(protocol.certified())
        } else {
            self.asked.is_empty() && Instant::now() >= self.due
        }
    }

    /// Draws the metrics history into `curve.svg`, in the folder of its file.
    #[cfg(feature = "cli")]
    pub(crate) fn draw(&self, protocol: &Protocol) {
        if self.points.len() < 2 {
            return;
        }
        let measure = Measure::new(&protocol.manifest().model);
        if let Some(file) = &self.files.metrics
            && let Err(error) =
                super::curve::draw(&file.with_file_name("curve.svg"), &self.points, measure)
        {
            warn!("{error:#}");
        }
    }

    /// Adds a measurement to the metrics history, and to its file. It is left out if the model's answers could not be scored.
    pub(crate) fn note_quality(
        &mut self,
        protocol: &Protocol,
        disk: &mut Disk<DiskResult>,
        age: Duration,
        quality: Quality,
    ) {
        // The trainer has answered in order, so these came before.
        while let Some((standing, mut asked)) = self.asked.pop_front() {
            if let Ok(earlier) = asked.try_recv() {
                self.note(protocol, disk, standing, earlier);
            }
        }
        self.note(protocol, disk, standing(protocol, age), quality);
    }

    fn note(
        &mut self,
        protocol: &Protocol,
        disk: &mut Disk<DiskResult>,
        standing: Point,
        mut quality: Quality,
    ) {
        self.parameters = std::mem::take(&mut quality.parameters);
        let settings = protocol.manifest().black_box.as_ref();
        if let Some(best) =
            protocol.state().best_value().zip(settings).map(|(best, it)| it.shown(best))
        {
            quality.train_loss = best;
            quality.test = Evaluation { loss: best, accuracy: -best, ..quality.test };
        }
        if quality.test.accuracy.is_nan() {
            return;
        }
        let is_chance = Measure::new(&protocol.manifest().model) == Measure::Accuracy
            && quality.sample.is_some_and(|sample| !sample.shows_accuracy());
        let has_accuracy = !is_chance && !protocol.manifest().is_black_box();
        // JSON has no infinity.
        let finite = |loss: f64| if loss.is_finite() { loss } else { f64::MAX };
        let point = Point {
            train_loss: finite(quality.train_loss),
            loss: finite(quality.test.loss),
            accuracy: if has_accuracy { quality.test.accuracy } else { f64::NAN },
            sample: quality.sample,
            ..standing
        };
        let classes = ClassReport::new(&self.dataset.class_names, &quality.test.confusion);
        self.classes = if is_chance { None } else { classes.map(ClassReport::shortened) };
        // The end of a run changes the model without a further round.
        let is_same = |last: &Point| {
            (last.step, last.finished) == (point.step, point.finished)
                && (!point.finished || last.loss == point.loss)
        };
        if self.points.last().is_some_and(is_same) {
            return;
        }
        self.add(point);
        if let Some(path) = &self.files.metrics {
            append(disk, path.clone(), json_line(&point));
        }
        if let Some(path) = &self.files.tensorboard {
            append(disk, path.clone(), tensorboard::measurement(&point));
        }
    }
}

/// How the run stands, without the model's quality.
fn standing(protocol: &Protocol, age: Duration) -> Point {
    let stats = protocol.stats();
    let is_black_box = protocol.manifest().is_black_box();
    Point {
        step: protocol.training().round().0,
        seconds: age.as_secs_f64(),
        calls: is_black_box.then(|| protocol.state().calls()),
        dropped_pairs: is_black_box.then_some(stats.failed),
        bytes_sent: stats.bytes_sent,
        bytes_received: stats.bytes_received,
        exchanges: stats.exchanges,
        finished: protocol.is_finished(),
        ..Point::default()
    }
}

fn json_line(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_string(value).map(|line| line + "\n").unwrap_or_default().into_bytes()
}

fn append(disk: &mut Disk<DiskResult>, path: PathBuf, bytes: Vec<u8>) {
    disk.run(move |_| {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(&bytes)) {
            warn!("{}: {error}", path.display());
        }
        None
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_history_stays_short_and_keeps_its_ends() {
        let mut history = History::new(
            HistoryFiles::default(),
            Arc::new(rumormill::data::digits::dataset(1)),
            false,
        );
        for step in 0..10_000 {
            history.add(Point { step, ..Point::default() });
        }
        assert!((POINTS_MAX / 2..=POINTS_MAX).contains(&history.points.len()));
        assert_eq!((history.points[0].step, history.points.last().unwrap().step), (0, 9999));
        assert!(history.points.is_sorted_by_key(|point| point.step));
    }
}
