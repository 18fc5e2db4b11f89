//! The learning curve of a network over time, sampled now and then.
//!
//! For problems on which a look (a measurement of all nodes) costs more than an event.

use crate::theory::event::{Clocked, Clocks, Effort};

/// The state of a network at one moment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CurvePoint {
    /// Units of model time, or rounds.
    pub time: f64,
    /// Gradients of all nodes so far.
    pub gradients: u64,
    /// Exchanges on all edges so far.
    pub edges: u64,
    /// The loss at the mean of the nodes.
    pub mean: f64,
    /// The loss at the worst node. Each node counts as of its last event.
    pub worst: f64,
}

/// When the network is measured, and when the learning curve ends.
#[derive(Clone, Copy, Debug)]
pub struct Looks {
    /// The learning curve ends when the loss of the worst node is at most this.
    pub goal: f64,
    /// The learning curve ends after this many units of time at the latest.
    pub time_max: f64,
    /// Time between two looks.
    pub every: f64,
    /// Minimum time between two looks, as a share of the time so far. It makes later looks rarer.
    pub share: f64,
}

/// All looks at a network.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LearningCurve {
    /// The looks taken, in order.
    pub points: Vec<CurvePoint>,
}

impl LearningCurve {
    /// The first look at which a value was at the goal. `error` picks the value: the worst node's or the mean's.
    pub fn reached(&self, goal: f64, error: impl Fn(&CurvePoint) -> f64) -> Option<&CurvePoint> {
        self.points.iter().find(|point| error(point) <= goal)
    }

    /// The last look.
    ///
    /// # Panics
    /// If there is none.
    pub fn last(&self) -> &CurvePoint {
        self.points.last().expect("a course has a look at the start")
    }

    /// Measures the nodes and adds a point, if a look is due. Returns whether the learning curve goes on.
    pub fn look<'a>(
        &mut self,
        plan: &Looks,
        Effort { time, gradients, edges }: Effort,
        nodes: impl Iterator<Item = &'a [f64]> + Clone,
        loss: &mut dyn FnMut(&[f64]) -> f64,
    ) -> bool {
        let due = |last: &CurvePoint| last.time + plan.every.max(plan.share * last.time);
        if time < self.points.last().map_or(0.0, due) {
            return true;
        }
        let worst = nodes.clone().map(&mut *loss).fold(f64::NEG_INFINITY, f64::max);
        let mean = loss(&crate::theory::attack::mean(&nodes.collect::<Vec<_>>()));
        self.points.push(CurvePoint { time, gradients, edges, mean, worst });
        // `fold` with `max` drops NaN, but the mean shows it.
        worst > plan.goal && mean.is_finite() && worst.is_finite() && time < plan.time_max
    }
}

/// Runs a network of `nodes` nodes by its clocks until the plan ends. `loss` measures parameters.
pub fn follow(
    network: &mut impl Clocked,
    nodes: usize,
    clocks: &mut Clocks,
    plan: &Looks,
    loss: &mut dyn FnMut(&[f64]) -> f64,
) -> LearningCurve {
    let mut curve = LearningCurve::default();
    let mut now = Effort::default();
    loop {
        let (time, event) = clocks.next_event();
        now.time = time.as_secs_f64();
        if !curve.look(plan, now, (0..nodes).map(|node| network.x(node)), loss) {
            return curve;
        }
        network.on_event(time, event, &mut now);
    }
}
