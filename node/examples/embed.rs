//! Four nodes fit sine waves to a sawtooth, over real sockets and from the loss alone:
//! `cargo run --release --example embed`

use std::f64::consts::PI;

use rumormill_node::{Error, Loss, Node, Run};

/// The weights are the amplitudes of 32 waves, and each row is a point between -1 and 1.
struct Sawtooth;

impl Loss for Sawtooth {
    fn initial_weights(&self) -> Vec<f32> {
        vec![0.0; 32]
    }

    fn rows(&self) -> usize {
        1000
    }

    fn loss(&self, amplitudes: &[f32], rows: &[usize]) -> f64 {
        let squared_error = |&row: &usize| {
            let x = (row as f64 + 0.5) / 500.0 - 1.0;
            let waves = (1..).map(|wave| (f64::from(wave) * PI * x).sin());
            let y: f64 = waves.zip(amplitudes).map(|(wave, &size)| wave * f64::from(size)).sum();
            (y - x).powi(2)
        };
        rows.iter().map(squared_error).sum::<f64>() / rows.len() as f64
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let run = Run::spsa(Sawtooth, 4, 400).await?;
    let creator = Node::builder(run, Sawtooth).listen("127.0.0.1:0").stay(true).start().await?;
    let ticket = creator.ticket().await?;

    // On other machines, the same lines join with this ticket.
    let mut friends = Vec::new();
    for _ in 0..3 {
        let run = Run::join(&ticket).await?;
        friends.push(Node::builder(run, Sawtooth).listen("127.0.0.1:0").start().await?);
    }

    while let Some(progress) = creator.progress().await {
        println!("round {} of {}", progress.round, progress.rounds);
    }
    let weights = creator.finished().await?;
    for friend in friends {
        assert_eq!(friend.finished().await?, weights);
    }

    let all_rows = Vec::from_iter(0..Sawtooth.rows());
    let before = Sawtooth.loss(&Sawtooth.initial_weights(), &all_rows);
    let after = Sawtooth.loss(&weights, &all_rows);
    println!("all 4 nodes have the same weights; the loss fell from {before:.4} to {after:.4}");
    Ok(())
}
