//! Connections through relays.

use super::*;

/// A relay, and its address.
async fn relay_server() -> (RelayServer, Multiaddr) {
    let mut relay =
        RelayServer::new(Keypair::generate_ed25519(), tcp().listen, Vec::new(), 8, None).unwrap();
    loop {
        if let RelayEvent::Listening(address) = relay.next_event().await {
            let address = with_peer(address, relay.peer_id());
            return (relay, address);
        }
    }
}

#[tokio::test]
async fn a_relay_introduces_two_nodes() {
    let (mut relay, at_relay) = relay_server().await;
    tokio::spawn(async move {
        loop {
            relay.next_event().await;
        }
    });
    let through_relay = || NetworkConfig { nat: true, ..tcp() };
    let relays = vec![at_relay];
    let (mut a, _) = Node::start(NetworkConfig { relays, ..through_relay() }).await;
    let place = a.until(listening(Reach::Relayed)).await;
    let (mut b, _) = Node::start(through_relay()).await;
    b.network.want_address(with_peer(place, a.id()));
    assert_eq!(b.until_among(&mut [&mut a], connected).await, a.id());
    b.until_among(&mut [&mut a], |event| match event {
        NetworkEvent::Connected { address, .. } if reach(&address) == Reach::Loopback => Ok(()),
        other => Err(other),
    })
    .await;
}

#[tokio::test]
#[ignore = "processes: depends on the clock"]
async fn a_node_that_may_not_relay_any_more_drops_those_that_it_relays_for() {
    let announce = vec!["/ip4/127.0.0.1/tcp/1".parse().unwrap()];
    let (mut relay, address) = Node::start(NetworkConfig { nat: true, announce, ..tcp() }).await;
    let relays = vec![with_peer(address, relay.id())];
    let (mut a, _) = Node::start(NetworkConfig { nat: true, relays, ..tcp() }).await;
    a.until_among(&mut [&mut relay], listening(Reach::Relayed)).await;
    // The relay may not have noted the reservation yet.
    let _ =
        tokio::time::timeout(Duration::from_millis(300), drive(&mut [&mut relay, &mut a])).await;
    relay.network.allow_relaying(false);
    a.until_among(&mut [&mut relay], disconnected).await;
}

/// A relay tests whether others reach the node. For that it opens a second connection.
#[tokio::test]
#[ignore = "longer: takes a few seconds"]
async fn a_second_connection_with_a_relay_ends_no_reservation() {
    let (mut relay, at_relay) = relay_server().await;
    let config = NetworkConfig { nat: true, relays: vec![at_relay.clone()], ..tcp() };
    let (mut a, _) = Node::start(config).await;
    let watching = async {
        let accepted = async {
            loop {
                match relay.next_event().await {
                    RelayEvent::ReservationAccepted(_) => break,
                    event => assert!(!matches!(event, RelayEvent::ReservationClosed(_))),
                }
            }
        };
        tokio::time::timeout(LIMIT, accepted).await.expect("the relay accepts");
        // libp2p tests an address for the first time after five seconds.
        let closed = async {
            while !matches!(relay.next_event().await, RelayEvent::ReservationClosed(_)) {}
        };
        assert!(tokio::time::timeout(Duration::from_secs(7), closed).await.is_err());
    };
    tokio::select! {
        () = watching => {}
        () = a.collect() => {}
    }
}
