//! Listening, finding and dialing peers, and losing them.

use std::assert_matches;
use std::io::{Read, Write};

use super::*;

#[tokio::test]
async fn simultaneous_dials_leave_one_usable_link() {
    for _ in 0..10 {
        let (mut a, at_a) = Node::start(tcp()).await;
        let (mut b, at_b) = Node::start(tcp()).await;
        let (a_id, b_id) = (a.id(), b.id());
        a.network.dial(at_b);
        b.network.dial(at_a);
        // A replaced link reports `Disconnected` and comes back. So wait until frames pass both ways on links that
        // stay.
        let settled = async {
            let (mut a_heard, mut b_heard) = (false, false);
            while !(a_heard && b_heard) {
                tokio::select! {
                    event = a.network.next_event() => match event {
                        NetworkEvent::Connected { .. } => a.network.send(b_id, vec![1]).unwrap(),
                        NetworkEvent::Disconnected { .. } => a_heard = false,
                        NetworkEvent::Frame { .. } => a_heard = true,
                        _ => {}
                    },
                    event = b.network.next_event() => match event {
                        NetworkEvent::Connected { .. } => b.network.send(a_id, vec![1]).unwrap(),
                        NetworkEvent::Disconnected { .. } => b_heard = false,
                        NetworkEvent::Frame { .. } => b_heard = true,
                        _ => {}
                    },
                }
            }
        };
        tokio::time::timeout(LIMIT, settled).await.expect("the link settles");
        assert!(a.network.is_connected(b_id) && b.network.is_connected(a_id));
    }
}

#[tokio::test]
async fn however_often_two_want_each_other_one_link_remains() {
    for _ in 0..10 {
        let (mut a, at_a) = Node::start(tcp()).await;
        let (mut b, at_b) = Node::start(tcp()).await;
        let (a_id, b_id) = (a.id(), b.id());
        a.network.want_address(at_b.clone());
        a.network.want(b_id, vec![at_b.clone()]);
        a.network.dial(at_b);
        b.network.want_address(at_a.clone());
        b.network.dial(at_a);
        // Each node answers a frame of one byte with a frame of two bytes. If a round trip succeeds while the link is
        // not replaced, the link works at both ends.
        let settled = async {
            let mut answered = false;
            while !answered {
                tokio::select! {
                    event = a.network.next_event() => match event {
                        NetworkEvent::Connected { .. } => a.network.send(b_id, vec![1]).unwrap(),
                        NetworkEvent::Frame { bytes, .. } => answered = bytes.len() == 2,
                        _ => {}
                    },
                    event = b.network.next_event() => {
                        if let NetworkEvent::Frame { .. } = event {
                            // The link may end at this moment.
                            let _ = b.network.send(a_id, vec![2, 2]);
                        }
                    }
                }
            }
        };
        tokio::time::timeout(LIMIT, settled).await.expect("the link settles");
    }
}

#[tokio::test]
async fn a_wanted_peer_is_found_again() {
    let (mut a, _) = Node::start(tcp()).await;
    let keypair = Keypair::generate_ed25519();
    let (b, address) = Node::start(tcp()).await;
    drop(b);
    // No node listens there yet.
    a.network.want_address(address.clone());
    let (reason, hint, retry_in) = a.until(dial_failed).await;
    assert!(hint.contains("is the node running"), "{reason}: {hint}");
    assert!(retry_in.is_some());
    for _ in 0..2 {
        let config = NetworkConfig { listen: vec![address.clone()], ..tcp() };
        let network = Network::new(keypair.clone(), config).unwrap();
        let mut b = Node { network, seen: VecDeque::new() };
        assert_eq!(a.until_among(&mut [&mut b], connected).await, b.id());
        drop(b);
        a.until(disconnected).await;
    }
}

#[tokio::test]
async fn another_identity_at_the_address_is_named() {
    let (mut a, _) = Node::start(tcp()).await;
    let (mut b, address) = Node::start(tcp()).await;
    a.network.dial_peer(PeerId::random(), vec![address]);
    let (reason, hint, retry_in) = a.until_among(&mut [&mut b], dial_failed).await;
    assert!(reason.contains(&b.id().to_string()), "{reason}");
    assert!(hint.contains("/p2p/"), "{hint}");
    assert_eq!(retry_in, None);
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    for config in [tcp(), quic()] {
        let (_a, address) = Node::start(config).await;
        let config = NetworkConfig { listen: vec![address.clone()], ..NetworkConfig::loopback() };
        let Err(error) = Network::new(Keypair::generate_ed25519(), config) else {
            panic!("a second node listens on {address}")
        };
        let text = error.to_string();
        assert!(text.contains(&format!("port {} is in use", port_of(&address))), "{text}");
    }
}

#[tokio::test]
async fn an_address_of_another_machine_is_refused() {
    let listen = vec!["/ip4/192.0.2.1/tcp/0".parse().unwrap()];
    let config = NetworkConfig { listen, ..NetworkConfig::loopback() };
    let error = Network::new(Keypair::generate_ed25519(), config).err().expect("not our address");
    assert!(error.to_string().contains("does not have that address"), "{error}");
}

#[tokio::test]
async fn kademlia_finds_the_peer_of_a_peer() {
    let with_kad = || NetworkConfig { kad: Some("run".into()), ..tcp() };
    let (mut a, _) = Node::start(with_kad()).await;
    let (mut b, address) = Node::start(with_kad()).await;
    let (mut c, at_c) = Node::start(with_kad()).await;
    c.network.dial(address.clone());
    c.until_among(&mut [&mut b], connected).await;
    a.network.dial(address);
    let c_id = c.id();
    let addresses = a
        .until_among(&mut [&mut b, &mut c], |event| match event {
            NetworkEvent::Discovered { peer, addresses } if peer == c_id => Ok(addresses),
            other => Err(other),
        })
        .await;
    let found = |address: &Multiaddr| address.to_string().starts_with(&at_c.to_string());
    assert!(addresses.iter().any(found), "{addresses:?}");
}

/// Forwards bytes between one client and a server, until it is told to stop. The connections stay open.
fn line_to(port: u16) -> (Multiaddr, std::sync::Arc<std::sync::atomic::AtomicBool>) {
    use std::net::{TcpListener, TcpStream};
    use std::sync::atomic::{AtomicBool, Ordering};
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port());
    let broken = std::sync::Arc::new(AtomicBool::new(false));
    let is_broken = broken.clone();
    std::thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let ways = [(client.try_clone(), server.try_clone()), (Ok(server), Ok(client))];
        for (from, to) in ways {
            let (mut from, mut to, is_broken) = (from.unwrap(), to.unwrap(), is_broken.clone());
            std::thread::spawn(move || {
                let mut bytes = [0; 4096];
                while let Ok(len @ 1..) = from.read(&mut bytes) {
                    if !is_broken.load(Ordering::SeqCst) && to.write_all(&bytes[..len]).is_err() {
                        break;
                    }
                }
            });
        }
    });
    (address.parse().unwrap(), broken)
}

#[tokio::test]
#[ignore = "processes: depends on the clock"]
async fn a_line_that_breaks_silently_is_noticed() {
    let watchful = || NetworkConfig { silence_max: Duration::from_secs(2), ..tcp() };
    let (mut a, _) = Node::start(watchful()).await;
    let (mut b, address) = Node::start(watchful()).await;
    let (through_line, broken) = line_to(port_of(&address));
    a.network.dial(through_line);
    a.until_among(&mut [&mut b], connected).await;
    b.until_among(&mut [&mut a], connected).await;
    // An idle link lasts, because both ends ping each other.
    let others = &mut [&mut b];
    let idle = a.until_among(others, disconnected);
    assert!(tokio::time::timeout(Duration::from_secs(3), idle).await.is_err());
    broken.store(true, std::sync::atomic::Ordering::SeqCst);
    let reason = a.until_among(&mut [&mut b], disconnected).await;
    assert_matches!(&reason, DownReason::Lost(why) if why.contains("nothing arrived"),
        "{reason}");
}

#[tokio::test]
async fn a_call_that_tests_an_address_leaves_the_link_as_it_is() {
    let with_nat = || NetworkConfig { nat: true, ..tcp() };
    let (mut a, _) = Node::start(with_nat()).await;
    let (mut b, at_b) = Node::start(with_nat()).await;
    a.network.dial(at_b);
    a.until_among(&mut [&mut b], connected).await;
    // AutoNAT begins after 5 s, and its call is closed after the test.
    let tested = async {
        while !a.network.is_reached() || a.network.connection_count() > 1 {
            let both = &mut [&mut a, &mut b];
            let _ = tokio::time::timeout(Duration::from_millis(100), drive(both)).await;
        }
    };
    tokio::time::timeout(LIMIT, tested).await.expect("the address is tested");
    let mut seen = a.seen.iter().chain(&b.seen);
    assert!(!seen.any(|event| matches!(event, NetworkEvent::Disconnected { .. })), "{:?}", a.seen);
}
