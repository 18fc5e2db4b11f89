//! Every method on small problems whose solutions are known.

use rumormill::base::keys::Keys;
use rumormill_simulator::link::LinkModel;
use rumormill_simulator::network::Action;

use super::*;
use crate::baselines::driver::Driver;

/// Makes a node of a method from its place, its start and its learning rate.
type Make = fn(Seat, Vec<f64>, f64) -> Box<dyn BaselineMethod>;

const METHODS: [(&str, Make, f64); 8] = [
    (
        "data-parallel",
        |seat, x, step| Box::new(data_parallel::DataParallel::new(seat, x, step)),
        0.05,
    ),
    ("diloco", |seat, x, step| Box::new(diloco::Diloco::new(seat, x, step)), 0.01),
    ("fedavg", |seat, x, step| Box::new(fedavg::FedAvg::new(seat, x, step)), 0.02),
    ("fedbuff", |seat, x, step| Box::new(fedbuff::FedBuff::new(seat, x, step)), 0.02),
    ("fedfix", |seat, x, step| Box::new(fedfix::FedFix::new(seat, x, step)), 0.02),
    ("lt-admm", |seat, x, step| Box::new(lt_admm::LtAdmm::new(seat, x, step)), 0.02),
    ("decomfl", |seat, x, step| Box::new(decomfl::DeComFl::new(seat, x, step)), 0.1),
    ("seedflood", |seat, x, step| Box::new(seedflood::SeedFlood::new(seat, x, step)), 0.1),
];

/// Five nodes on a ring. Node i minimizes `|x − (i, 1, 1)|²/2`, so the mean has its minimum at (2, 1, 1).
fn ran(make: Make, step: f64, seconds: u64) -> Driver {
    let members: Vec<NodeId> = (0..5).map(|node| Keys::simulated(node).id()).collect();
    let nodes = (0..5).map(|me| {
        let neighbors = vec![(me + 4) % 5, (me + 1) % 5];
        let seat = Seat { me, members: members.clone(), neighbors };
        (members[me], Time::from_millis(1), make(seat, vec![0.0; 3], step))
    });
    let edges = (0..5).map(|a| (a, (a + 1) % 5)).collect();
    let mut driver = Driver::new(nodes.collect(), edges, LinkModel::default(), 1);
    (0..5).for_each(|node| driver.plan(Time::ZERO, Action::Start(node)));
    driver.run(Time::from_millis(1000 * seconds), &mut |node, x, _| {
        vec![x[0] - node as f64, x[1] - 1.0, x[2] - 1.0]
    });
    driver
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn every_method_finds_the_minimum_of_the_mean() {
    for (name, make, step) in METHODS {
        let driver = ran(make, step, 60);
        for node in 0..5 {
            let x = driver.member(node).expect("it is up").x();
            // Asynchronous methods swing around the minimum, because the nodes' minima differ.
            let near = x.iter().zip([2.0, 1.0, 1.0]).all(|(x, minimum)| (x - minimum).abs() < 0.35);
            assert!(near, "{name}, node {node}: {x:?}");
        }
    }
}

#[test]
fn a_round_of_data_parallel_sgd_sends_two_vectors_less_two_parts() {
    let (_, make, step) = METHODS[0];
    let driver = ran(make, step, 1);
    let rounds = driver.member(0).and_then(BaselineMethod::round).expect("it has rounds");
    // Three numbers in five parts: 2·4 steps send 12 bytes per part set, and a tag per part.
    let exact = rounds as f64 * (2.0 * 4.0 * (12.0 + 5.0 * 4.0));
    let sent = driver.links.bytes as f64;
    assert!(rounds > 10 && (sent / exact - 1.0).abs() < 0.05, "{rounds} rounds, {sent} bytes");
}

#[test]
fn the_first_step_of_every_synchronous_method_by_hand() {
    // All gradients at 0 are −(i, 1, 1), with the mean −(2, 1, 1).
    let first = |node: usize, seconds: f64| {
        let (_, make, _) = METHODS[node];
        let mut driver = ran(make, 0.5, 0);
        driver.run(Time::from_secs_f64(seconds), &mut |node, x, _| {
            vec![x[0] - node as f64, x[1] - 1.0, x[2] - 1.0]
        });
        driver.member(1).expect("it is up").x().to_vec()
    };
    // A gradient takes 12 ms, and the all-reduce eight delays of 1 to 2 ms: the second gradient comes after 32 ms.
    assert_eq!(first(0, 0.032), [1.0, 0.5, 0.5]);
    // Twenty local steps of 0.5 reach (i, 1, 1) up to 2⁻²⁰. The mean is the server's model.
    let averaged = first(2, 0.25);
    assert!((averaged[0] - 2.0).abs() < 1e-5 && (averaged[1] - 1.0).abs() < 1e-5, "{averaged:?}");
    // θ + 0.7 (1 + 0.9) (mean − θ)
    let outer = first(1, 0.26);
    assert!((outer[0] - 2.66).abs() < 1e-4 && (outer[1] - 1.33).abs() < 1e-4, "{outer:?}");
}
