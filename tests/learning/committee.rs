//! Runs of SPSA with more members than a committee has seats.

use rumormill::base::time::Time;
use rumormill::run::manifest::SEATS;
use rumormill_node::study::simulated::Network;
use rumormill_simulator::network::Action;

use super::spsa::{accuracy, finished, plan};

const LARGE: &str = "--nodes 56 --family exponential --rates uniform --model softmax --batch 64 --rounds-per-height 4";

fn steps(network: &Network) -> Vec<u64> {
    let credits = network.protocol(0).state().credits(&network.manifest);
    credits.iter().map(|credit| credit.steps).collect()
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn forty_members_send_and_vote_at_a_time_and_each_sites_rows_count() {
    let network = finished(&plan(&format!("{LARGE} --shards iid --rounds 64")), |_| ());
    assert!(accuracy(&network) > 0.8, "{}", accuracy(&network));
    let steps = steps(&network);
    assert!(steps.iter().sum::<u64>() <= 64 * SEATS as u64, "{steps:?}");
    assert!(steps.iter().all(|steps| *steps >= 16), "{steps:?}");
    assert_eq!(network.protocol(0).state().voters().voting().len(), SEATS);
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn liars_in_a_committee_are_left_out() {
    let flags = format!("{LARGE} --rounds 64 --faulty 11:scaled-sign-flip");
    let network = finished(&plan(&flags), |_| ());
    assert!(accuracy(&network) > 0.8, "{}", accuracy(&network));
    let credits = network.protocol(0).state().credits(&network.manifest);
    let left_out = Vec::from_iter(credits.iter().map(|credit| credit.left_out));
    let (honest, liars) = left_out.split_at(45);
    assert!(liars.iter().all(|rounds| *rounds >= 16), "{left_out:?}");
    assert!(honest.iter().sum::<u64>() <= 64 * 45 / 100, "{left_out:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_member_that_has_missed_its_turn_is_drawn_again_when_it_returns() {
    let network = finished(&plan(&format!("{LARGE} --rounds 128")), |network| {
        network.plan(Time::from_millis(1), Action::Crash { node: 55, lost_tail: 0 });
        network.plan(Time::from_millis(400), Action::Start(55));
    });
    let steps = steps(&network);
    assert!((16..steps[0].max(steps[1])).contains(&steps[55]), "{steps:?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn many_members_with_short_records_all_count() {
    let flags =
        "--nodes 48 --family exponential --rates uniform --model softmax --batch 16 --probes 24";
    let network = finished(&plan(&format!("{flags} --rounds 32 --rounds-per-height 4")), |_| ());
    let left_out = super::momenta::left_out(&network);
    assert!(left_out.iter().sum::<u64>() <= 32 * 48 / 100, "{left_out:?}");
}
