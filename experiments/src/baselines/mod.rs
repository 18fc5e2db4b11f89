//! Methods that other tools use, one file each, behind one small trait.
//!
//! A [`BaselineMethod`] is one node of a method as a value. It takes the same inputs and gives the same outputs as the daemon's
//! [`Peer`], which is a member too. [`driver`](crate::baselines::driver) runs members over simulated links.
//!
//! - [`data_parallel`], [`diloco`]: all nodes average by a ring all-reduce ([`all_reduce`]).
//! - [`adamw`], [`sparseloco`]: these two and SparseLoCo with AdamW, the rivals of the sparse method.
//! - [`fedavg`], [`fedbuff`], [`fedfix`], [`decomfl`]: the first node is also the server.
//! - [`lt_admm`], [`seedflood`]: nodes talk to their neighbors in the graph.
//!
//! Vectors cross links in `f32`. No method here has a defence against Byzantine members.

pub mod adamw;
pub mod all_reduce;
pub mod data_parallel;
pub mod decomfl;
pub mod diloco;
pub mod driver;
pub mod fedavg;
pub mod fedbuff;
pub mod fedfix;
pub mod lt_admm;
pub mod seedflood;
pub mod sparseloco;

use rumormill::base::id::{NodeId, Origin, RunId};
use rumormill::base::time::Time;
use rumormill::baselines::onebyte::{self, Stream};
use rumormill::baselines::peer::{Peer, PeerInput, PeerOutput};

/// One node of a method.
pub trait BaselineMethod {
    /// Takes an input and appends the outputs to `out`, in order. The first input is [`PeerInput::Wake`].
    fn handle(&mut self, input: PeerInput, now: Time, out: &mut Vec<PeerOutput>);

    /// The time at which [`PeerInput::Wake`] is due again.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// The model that the node would take home now.
    fn x(&self) -> &[f64];

    /// Number of finished rounds; `None` if the method has none.
    fn round(&self) -> Option<u64> {
        None
    }

    /// Time of the work behind one [`PeerOutput::Gradient`], in forward passes of a quarter of a minibatch.
    fn passes(&self) -> u64 {
        GRADIENT_PASSES
    }
}

/// A forward and a backward pass of a whole minibatch. A backward pass takes as long as two forward passes.
const GRADIENT_PASSES: u64 = 12;

/// A forward pass of a whole minibatch.
const LOSS_PASSES: u64 = 4;

impl BaselineMethod for Peer {
    fn handle(&mut self, input: PeerInput, now: Time, out: &mut Vec<PeerOutput>) {
        Peer::handle(self, input, now, out);
    }

    fn deadline(&self) -> Option<Time> {
        Peer::deadline(self)
    }

    fn x(&self) -> &[f64] {
        Peer::x(self)
    }

    fn round(&self) -> Option<u64> {
        Peer::round(self)
    }
}

/// A node's place among the others.
#[derive(Clone, Debug)]
pub struct Seat {
    /// This node's number.
    pub me: usize,
    /// All nodes.
    pub members: Vec<NodeId>,
    /// The numbers of the neighbors in the graph.
    pub neighbors: Vec<usize>,
}

impl Seat {
    /// Number of nodes.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// Whether this node is also the server.
    fn is_server(&self) -> bool {
        self.me == 0
    }

    /// Sends a tag and a vector: four bytes each for the tag and every number.
    fn send(&self, to: usize, tag: u32, vector: &[f64], out: &mut Vec<PeerOutput>) {
        let numbers = vector.iter().flat_map(|&number| (number as f32).to_le_bytes());
        let bytes = tag.to_le_bytes().into_iter().chain(numbers).collect();
        out.push(PeerOutput::Send { to: self.members[to], bytes });
    }

    /// Sends the same to all other nodes.
    fn broadcast(&self, tag: u32, vector: &[f64], out: &mut Vec<PeerOutput>) {
        (0..self.count())
            .filter(|&to| to != self.me)
            .for_each(|to| self.send(to, tag, vector, out));
    }

    /// The number of the node that sent a frame.
    fn number(&self, sender: NodeId) -> usize {
        self.members.iter().position(|member| *member == sender).expect("frames come from members")
    }
}

/// Reads a frame of [`Seat::send`].
fn read(bytes: &[u8]) -> (u32, Vec<f64>) {
    let (words, _) = bytes.as_chunks::<4>();
    let (tag, numbers) = words.split_first().expect("a frame begins with a tag");
    let numbers = numbers.iter().map(|word| f64::from(f32::from_le_bytes(*word)));
    (u32::from_le_bytes(*tag), numbers.collect())
}

/// Asks for a gradient.
fn ask(x: &[f64], out: &mut Vec<PeerOutput>) {
    out.push(PeerOutput::Gradient { number: 0, x: x.to_vec() });
}

/// `x += factor · y`
fn add(x: &mut [f64], factor: f64, y: &[f64]) {
    x.iter_mut().zip(y).for_each(|(x, y)| *x += factor * y);
}

/// The random direction with this number, ±1 in each coordinate. All nodes can make it.
fn direction(origin: usize, number: u64, out: &mut [f64]) {
    let stream = Stream::Gradient(Origin(origin as u16));
    onebyte::direction(RunId([0; 32]), stream, number, out);
}

/// The projected gradient along a direction: the limit of a difference of two losses.
fn grad(gradient: &[f64], direction: &[f64]) -> f64 {
    gradient.iter().zip(direction).map(|(g, u)| g * u).sum()
}

/// SGD steps that a node takes alone, between two exchanges.
#[derive(Clone, Debug)]
pub struct LocalSgd {
    /// Learning rate.
    pub step: f64,
    /// Number of steps.
    pub count: u32,
    done: u32,
}

impl LocalSgd {
    /// Steps of this size and number.
    pub fn new(step: f64, count: u32) -> LocalSgd {
        LocalSgd { step, count, done: 0 }
    }

    /// Takes a step. Returns whether it was the last one.
    fn take(&mut self, x: &mut [f64], gradient: &[f64]) -> bool {
        add(x, -self.step, gradient);
        self.done = (self.done + 1) % self.count;
        self.done == 0
    }
}

/// Local steps from a version of a model that all nodes share.
#[derive(Clone, Debug)]
struct Trip {
    local: LocalSgd,
    /// The parameters during local steps.
    inner: Vec<f64>,
    /// The model from which the steps began.
    base: Vec<f64>,
    /// The version of `base`.
    version: u32,
}

impl Trip {
    /// Trips of `count` steps of size `step`. The first one begins at `x`, which is version 0.
    fn new(x: Vec<f64>, step: f64, count: u32) -> Trip {
        Trip { local: LocalSgd::new(step, count), base: x.clone(), version: 0, inner: x }
    }

    /// Begins steps from a version of the model.
    fn begin(&mut self, version: u32, model: Vec<f64>, out: &mut Vec<PeerOutput>) {
        self.inner.copy_from_slice(&model);
        (self.base, self.version) = (model, version);
        ask(&self.inner, out);
    }

    /// Takes a step. After the last one, it returns the version and the change, which is the model before minus the
    /// model after.
    fn take(&mut self, gradient: &[f64], out: &mut Vec<PeerOutput>) -> Option<(u32, Vec<f64>)> {
        if !self.local.take(&mut self.inner, gradient) {
            ask(&self.inner, out);
            return None;
        }
        Some((self.version, self.base.iter().zip(&self.inner).map(|(base, x)| base - x).collect()))
    }
}

#[cfg(test)]
mod tests;
