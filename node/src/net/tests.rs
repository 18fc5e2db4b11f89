//! Tests of networks on real sockets of the loopback interface.
//!
//! No test sleeps. Each step waits for its event, and fails after a time limit.

#![allow(clippy::result_large_err, reason = "an event that a test passes over is given back")]

use std::collections::VecDeque;
use std::time::Duration;

use libp2p::futures::future::join_all;
use libp2p::identity::Keypair;

use super::*;

mod dialing;
mod frames;
mod refusals;
mod relaying;
mod requests;

const LIMIT: Duration = Duration::from_secs(60);

fn tcp() -> NetworkConfig {
    NetworkConfig::loopback()
}

fn quic() -> NetworkConfig {
    NetworkConfig {
        listen: vec!["/ip4/127.0.0.1/udp/0/quic-v1".parse().unwrap()],
        ..NetworkConfig::loopback()
    }
}

/// A network, and the events that arrived while the test waited for another event.
struct Node {
    network: Network,
    seen: VecDeque<NetworkEvent>,
}

impl Node {
    async fn start(config: NetworkConfig) -> (Self, Multiaddr) {
        let network = Network::new(Keypair::generate_ed25519(), config).unwrap();
        let mut node = Self { network, seen: VecDeque::new() };
        let address = node.until(listening(Reach::Loopback)).await;
        (node, address)
    }

    fn id(&self) -> PeerId {
        self.network.local_peer_id()
    }

    /// Collects events without end.
    async fn collect(&mut self) {
        loop {
            let event = self.network.next_event().await;
            self.seen.push_back(event);
        }
    }

    /// Waits for an event that `pick` accepts. `pick` returns all other events.
    async fn until<T>(&mut self, pick: impl FnMut(NetworkEvent) -> Result<T, NetworkEvent>) -> T {
        self.until_among(&mut [], pick).await
    }

    /// As `until`, but also runs `others`, which only collect their events.
    async fn until_among<T>(
        &mut self,
        others: &mut [&mut Node],
        mut pick: impl FnMut(NetworkEvent) -> Result<T, NetworkEvent>,
    ) -> T {
        let waiting = async {
            let mut earlier = std::mem::take(&mut self.seen);
            loop {
                let event = match earlier.pop_front() {
                    Some(event) => event,
                    None => tokio::select! {
                        event = self.network.next_event() => event,
                        () = drive(others) => unreachable!("driving never ends"),
                    },
                };
                match pick(event) {
                    Ok(found) => {
                        self.seen.append(&mut earlier);
                        return found;
                    }
                    Err(event) => self.seen.push_back(event),
                }
            }
        };
        let waited = tokio::time::timeout(LIMIT, waiting).await;
        waited.unwrap_or_else(|_| panic!("the event did not come, only {:?}", self.seen))
    }
}

/// Runs nodes, which only collect their events. It never ends.
async fn drive(nodes: &mut [&mut Node]) {
    join_all(nodes.iter_mut().map(|node| node.collect())).await;
    std::future::pending().await
}

fn listening(wanted: Reach) -> impl FnMut(NetworkEvent) -> Result<Multiaddr, NetworkEvent> {
    move |event| match event {
        NetworkEvent::Listening(address) if reach(&address) == wanted => Ok(address),
        other => Err(other),
    }
}

fn connected(event: NetworkEvent) -> Result<PeerId, NetworkEvent> {
    match event {
        NetworkEvent::Connected { peer, .. } => Ok(peer),
        other => Err(other),
    }
}

fn disconnected(event: NetworkEvent) -> Result<DownReason, NetworkEvent> {
    match event {
        NetworkEvent::Disconnected { reason, .. } => Ok(reason),
        other => Err(other),
    }
}

fn frame(event: NetworkEvent) -> Result<Vec<u8>, NetworkEvent> {
    match event {
        NetworkEvent::Frame { bytes, .. } => Ok(bytes),
        other => Err(other),
    }
}

fn bad(event: NetworkEvent) -> Result<(PeerId, Garbage), NetworkEvent> {
    match event {
        NetworkEvent::BadPeer { peer, reason } => Ok((peer, reason)),
        other => Err(other),
    }
}

fn request(event: NetworkEvent) -> Result<(Vec<u8>, ResponseToken), NetworkEvent> {
    match event {
        NetworkEvent::Request { bytes, token, .. } => Ok((bytes, token)),
        other => Err(other),
    }
}

fn response(
    event: NetworkEvent,
) -> Result<(RequestId, Result<Vec<u8>, RequestError>), NetworkEvent> {
    match event {
        NetworkEvent::Response { id, result, .. } => Ok((id, result)),
        other => Err(other),
    }
}

fn dial_failed(
    event: NetworkEvent,
) -> Result<(String, &'static str, Option<Duration>), NetworkEvent> {
    match event {
        NetworkEvent::DialFailed { reason, hint, retry_in, .. } => Ok((reason, hint, retry_in)),
        other => Err(other),
    }
}

fn port_of(address: &Multiaddr) -> u16 {
    super::port_of(address).expect("an address with a port")
}

async fn pair(config: impl Fn() -> NetworkConfig) -> (Node, Node) {
    unlike_pair(config(), config()).await
}

async fn unlike_pair(a: NetworkConfig, b: NetworkConfig) -> (Node, Node) {
    let (mut a, _) = Node::start(a).await;
    let (mut b, address) = Node::start(b).await;
    a.network.dial(address);
    assert_eq!(a.until_among(&mut [&mut b], connected).await, b.id());
    assert_eq!(b.until_among(&mut [&mut a], connected).await, a.id());
    (a, b)
}
