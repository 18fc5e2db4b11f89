//! Two processes tune a controller. Kill either one, and the same command goes on.
//!
//! ```text
//! cargo run --release --example resume -- anna         # creates the run, and prints a TICKET
//! cargo run --release --example resume -- ben TICKET   # in a second terminal
//! ```
//!
//! `anna` and `ben` are data directories. For two machines, set `LISTEN=0.0.0.0:0`.

use rumormill_node::{Loss, Node, Run};

/// The weights are the gains of a controller that brings a pendulum to rest upside down.
/// Each row is an episode with another start.
struct Pendulum;

impl Pendulum {
    fn episode_cost(gains: &[f32], episode: usize) -> f64 {
        const STEP_S: f64 = 0.02;
        const STEPS: u32 = 200;
        let mut angle = episode as f64 / 50.0 - 1.0;
        let mut speed = 0.0;
        let mut cost = 0.0;
        for _ in 0..STEPS {
            let torque = -f64::from(gains[0]) * angle - f64::from(gains[1]) * speed;
            speed += STEP_S * (angle.sin() + torque);
            angle += STEP_S * speed;
            cost += angle.powi(2) + 0.1 * torque.powi(2);
        }
        cost / f64::from(STEPS)
    }
}

impl Loss for Pendulum {
    fn initial_weights(&self) -> Vec<f32> {
        vec![0.0; 2]
    }

    fn rows(&self) -> usize {
        101
    }

    fn loss(&self, gains: &[f32], episodes: &[usize]) -> f64 {
        let costs = episodes.iter().map(|&episode| Pendulum::episode_cost(gains, episode));
        costs.sum::<f64>() / episodes.len() as f64
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let mut args = std::env::args().skip(1);
    let directory = args.next().ok_or("usage: resume DIRECTORY [TICKET]")?;
    let ticket = args.next();
    let listen = std::env::var("LISTEN").unwrap_or("127.0.0.1:0".into());

    let run = match (Run::open(&directory)?, ticket) {
        (Some(run), _) => run,
        (None, Some(ticket)) => Run::join(&ticket).await?,
        (None, None) => Run::spsa(Pendulum, 2, 4000).await?,
    };
    // The creator stays after the end, because its friend may come back late.
    let is_creator = run.is_creator();
    let builder = Node::builder(run, Pendulum).data_dir(directory).listen(&listen);
    let node = builder.stay(is_creator).start().await?;
    if is_creator {
        println!("{}", node.ticket().await?);
    }

    while let Some(progress) = node.progress().await {
        match progress.waits_for {
            Some(reason) => eprintln!("waiting: {reason}"),
            None => eprintln!("round {} of {}", progress.round, progress.rounds),
        }
    }
    let gains = node.finished().await?;
    println!("final gains: {gains:?}");
    if is_creator {
        eprintln!("staying until Ctrl-C");
        tokio::signal::ctrl_c().await?;
    }
    node.stop().await?;
    Ok(())
}
