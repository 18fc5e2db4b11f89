//! Peers that break the protocol, are banned, or are not allowed.

use std::collections::BTreeSet;
use std::io::{Read, Write};

use libp2p::futures::StreamExt;
use libp2p::request_response;
use libp2p::swarm::SwarmEvent;
use libp2p::swarm::dial_opts::DialOpts;

use super::*;
use crate::net::exchange::PROTOCOL;
use crate::net::fetch::RawCodec;

#[tokio::test]
async fn an_oversize_frame_is_reported_and_costs_the_connection() {
    let config = |frame_len_max| NetworkConfig { frame_len_max, ..tcp() };
    let (mut a, mut b) = unlike_pair(config(2000), config(1000)).await;
    let (a_id, b_id) = (a.id(), b.id());
    a.network.send(b_id, vec![1; 1500]).unwrap();
    let (peer, reason) = b.until_among(&mut [&mut a], bad).await;
    let too_long = Garbage::Frame(FrameError::TooLong { len: 1500, max: 1000 });
    assert_eq!((peer, reason), (a_id, too_long));
    assert_eq!(b.until_among(&mut [&mut a], disconnected).await, DownReason::Garbage(too_long));
    a.until_among(&mut [&mut b], disconnected).await;
}

/// A swarm that uses the exchange protocol's name for another protocol.
fn impostor() -> libp2p::Swarm<request_response::Behaviour<RawCodec>> {
    let codec = RawCodec { request_len_max: 100, response_len_max: 100, patience: LIMIT };
    let protocol = (PROTOCOL, request_response::ProtocolSupport::Full);
    let behaviour = request_response::Behaviour::with_codec(codec, [protocol], Default::default());
    let keypair = Keypair::generate_ed25519();
    let transport = transport::build(&keypair, &Default::default(), LIMIT, false, None).unwrap();
    let config = libp2p::swarm::Config::with_tokio_executor();
    libp2p::Swarm::new(transport, behaviour, keypair.public().to_peer_id(), config)
}

#[tokio::test]
async fn garbage_on_a_stream_is_reported_and_costs_the_connection() {
    let (mut a, address) = Node::start(tcp()).await;
    let mut impostor = impostor();
    let a_id = a.id();
    // The length prefix of this message is four zero bytes, which is not a frame.
    impostor.behaviour_mut().send_request_with_addresses(&a_id, Vec::new(), vec![address]);
    let (peer, reason) = tokio::select! {
        bad = a.until(bad) => bad,
        () = async { loop { impostor.select_next_some().await; } } => unreachable!(),
    };
    assert_eq!((peer, reason), (*impostor.local_peer_id(), Garbage::Frame(FrameError::Empty)));
    let reason = a.until(disconnected).await;
    assert_eq!(reason, DownReason::Garbage(Garbage::Frame(FrameError::Empty)));
}

#[tokio::test]
async fn one_peer_holds_few_connections_even_if_wanted() {
    let (mut a, address) = Node::start(tcp()).await;
    let mut impostor = impostor();
    a.network.want(*impostor.local_peer_id(), Vec::new());
    for _ in 0..8 {
        let dial = DialOpts::unknown_peer_id().address(address.clone()).allocate_new_port();
        impostor.dial(dial.build()).unwrap();
    }
    let refused = async {
        let mut closed = 0;
        while closed < 5 {
            tokio::select! {
                event = impostor.select_next_some() => {
                    if let SwarmEvent::ConnectionClosed { .. } = event {
                        closed += 1;
                    }
                }
                event = a.network.next_event() => a.seen.push_back(event),
            }
        }
    };
    tokio::time::timeout(LIMIT, refused).await.expect("five of eight are refused");
    assert!(a.network.connection_count() <= 3);
}

#[tokio::test]
async fn garbage_on_the_port_disturbs_nobody() {
    let (mut a, mut b) = pair(tcp).await;
    let port = port_of(&b.network.listen_addrs()[0]);
    let strangers: Vec<_> = [b"GET / HTTP/1.1\r\n\r\n".to_vec(), vec![0xff; 5000], vec![]]
        .into_iter()
        .map(|bytes| {
            std::thread::spawn(move || {
                let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
                // The node may close the connection before it has read everything.
                let _ = stream.write_all(&bytes);
                let _ = stream.shutdown(std::net::Shutdown::Write);
                let _ = stream.read_to_end(&mut Vec::new());
            })
        })
        .collect();
    let b_id = b.id();
    let counted = async {
        let mut pings = 0u8;
        while b.network.counters().handshakes_failed < strangers.len() as u64 {
            a.network.send(b_id, vec![pings]).unwrap();
            assert_eq!(b.until_among(&mut [&mut a], frame).await, [pings]);
            pings = pings.wrapping_add(1);
        }
    };
    tokio::time::timeout(LIMIT, counted).await.expect("every stranger is counted");
    strangers.into_iter().for_each(|stranger| stranger.join().unwrap());
    assert!(b.network.is_connected(a.id()));
}

#[tokio::test]
#[ignore = "processes: depends on the clock"]
async fn a_banned_peer_is_refused_until_the_ban_ends() {
    let (mut a, mut b) = pair(tcp).await;
    let (a_id, b_id) = (a.id(), b.id());
    let address = b.network.listen_addrs()[0].clone();
    b.network.ban(a_id, Duration::from_secs(2));
    a.until_among(&mut [&mut b], disconnected).await;
    assert_eq!(b.until_among(&mut [&mut a], disconnected).await, DownReason::Closed);
    assert!(b.network.is_banned(a_id));
    b.network.dial_peer(a_id, a.network.listen_addrs());
    let (_, hint, _) = b.until_among(&mut [&mut a], dial_failed).await;
    assert!(hint.contains("banned"), "{hint}");
    // `a` wants `b`, but `b` refuses it for two seconds. Then `b` accepts it.
    a.network.want(b_id, vec![address]);
    assert_eq!(a.until_among(&mut [&mut b], connected).await, b_id);
    assert!(!b.network.is_banned(a_id));
    assert!(b.network.counters().handshakes_failed > 0);
}

#[tokio::test]
async fn only_allowed_peers_connect() {
    let (mut friend, _) = Node::start(tcp()).await;
    let (mut stranger, _) = Node::start(tcp()).await;
    let allow = Some(BTreeSet::from([friend.id()]));
    let (mut a, address) = Node::start(NetworkConfig { allow, ..tcp() }).await;
    friend.network.dial(address.clone());
    assert_eq!(a.until_among(&mut [&mut friend], connected).await, friend.id());
    friend.until_among(&mut [&mut a], connected).await;
    stranger.network.dial(address);
    let a_id = a.id();
    let refused = async {
        while a.network.counters().handshakes_failed == 0 {
            friend.network.send(a_id, vec![1]).unwrap();
            a.until_among(&mut [&mut friend, &mut stranger], frame).await;
        }
    };
    tokio::time::timeout(LIMIT, refused).await.expect("the stranger is refused");
    assert!(!a.network.is_connected(stranger.id()));
}
