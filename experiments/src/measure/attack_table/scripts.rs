//! `attack-table --scripts`: the attacks of simulated scripts, with the success of a backdoor beside the accuracy.

use anyhow::Result;
use clap::ValueEnum;
use rumormill_simulator::evening::{Evening, Variation};
use rumormill_simulator::presence::Presence;
use rumormill_simulator::scripts::Defect;
use serde::Serialize;

use super::{AttackTable, cores, parallel};
use crate::scenario::Usage;
use crate::scenario::file::name_of;

/// The worst of all seeds, for an attack and a number of faulty nodes.
#[derive(Serialize)]
struct Line {
    attack: Defect,
    faulty: usize,
    /// The lowest accuracy of an honest member.
    accuracy: f64,
    /// The most points below the same run with the faulty nodes silent.
    points_below: f64,
    /// The highest part of marked rows that get the backdoor's label.
    backdoor: f64,
}

impl AttackTable {
    /// Prints a line for each attack and share of faulty nodes.
    pub(super) fn run_scripts(&self) -> Result<bool> {
        let defect = |name: &String| {
            let names =
                Vec::from_iter(Defect::value_variants().iter().copied().map(name_of)).join(", ");
            Defect::from_str(name, false).map_err(|_| {
                Usage(format!("--attacks: scripts have no attack {name}, but {names}"))
            })
        };
        let defects: Vec<Defect> = self.attacks.iter().map(defect).collect::<Result<_, _>>()?;
        let members = u8::try_from(self.nodes).ok().filter(|members| (2..=64).contains(members));
        let members = members
            .ok_or_else(|| Usage("--nodes: with --scripts, it must be from 2 to 64".into()))?;
        if !self.json {
            println!("attack    faulty  accuracy  points below  backdoor");
        }
        for (&attack, &fraction) in
            defects.iter().flat_map(|own| self.fractions.iter().map(move |part| (own, part)))
        {
            let (faulty, presence) =
                (self.faulty(fraction), self.presence.or(Some(Presence::Even)));
            let given = Variation {
                members: Some(members),
                defect: Some(attack),
                presence,
                bad: Some(faulty),
                ..Variation::default()
            };
            let runs = parallel(cores(), &Vec::from_iter(1..=self.seeds), |seed| {
                Evening::draw(*seed, &given).compare().map_err(anyhow::Error::msg)
            })?;
            let mut line =
                Line { attack, faulty, accuracy: 1.0, points_below: f64::MIN, backdoor: 0.0 };
            for run in runs {
                line.accuracy = line.accuracy.min(run.ended.score);
                line.points_below = line.points_below.max(run.below);
                line.backdoor = line.backdoor.max(run.ended.backdoor);
            }
            let Line { accuracy, points_below, backdoor, .. } = line;
            match self.json {
                true => println!("{}", serde_json::to_string(&line)?),
                false => println!(
                    "{:<8}  {faulty:>6}  {accuracy:>8.3}  {points_below:>12.2}  {backdoor:>8.3}",
                    name_of(attack)
                ),
            }
        }
        Ok(true)
    }
}
