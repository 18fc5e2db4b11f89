//! Frames: their order, the bounds of queues, and closing.

use super::*;

async fn frames_go_both_ways(config: fn() -> NetworkConfig) {
    let (mut a, mut b) = pair(config).await;
    let (a_id, b_id) = (a.id(), b.id());
    a.network.send(b_id, b"to b".to_vec()).unwrap();
    b.network.send(a_id, b"to a".to_vec()).unwrap();
    assert_eq!(b.until_among(&mut [&mut a], frame).await, b"to b");
    assert_eq!(a.until_among(&mut [&mut b], frame).await, b"to a");
    let counters = a.network.counters();
    assert_eq!(counters.frames_in, 1);
    assert!(counters.transport_bytes_out > 4 && counters.transport_bytes_in > 4);
}

#[tokio::test]
async fn frames_go_both_ways_over_tcp() {
    frames_go_both_ways(tcp).await;
}

#[tokio::test]
async fn frames_go_both_ways_over_quic() {
    frames_go_both_ways(quic).await;
}

/// Sends `count` frames as fast as the queue takes them and checks that they come in order.
async fn burst(config: fn() -> NetworkConfig, count: u32) {
    let (mut a, mut b) = pair(config).await;
    let b_id = b.id();
    let (mut sent, mut received) = (0, 0u32);
    while received < count {
        while sent < count {
            let frame = [sent.to_le_bytes().as_slice(), &vec![0; (sent % 64) as usize]].concat();
            match a.network.send(b_id, frame) {
                Ok(()) => sent += 1,
                Err(SendError::QueueFull { .. }) => break,
                Err(error) => panic!("{error}"),
            }
        }
        let bytes = b.until_among(&mut [&mut a], frame).await;
        assert_eq!(bytes[..4], received.to_le_bytes());
        assert_eq!(bytes.len(), 4 + (received % 64) as usize);
        received += 1;
    }
}

#[tokio::test]
async fn a_burst_arrives_in_order_over_tcp() {
    burst(tcp, 20_000).await;
}

#[tokio::test]
async fn a_burst_arrives_in_order_over_quic() {
    burst(quic, 5_000).await;
}

#[tokio::test]
async fn a_full_queue_refuses() {
    let small =
        || NetworkConfig { queue_len_max: 4, frame_len_max: 1000, queue_bytes_max: 3000, ..tcp() };
    let (mut a, b) = pair(small).await;
    let b_id = b.id();
    // There is no await in between, so no frame can leave the queue.
    for _ in 0..3 {
        a.network.send(b_id, vec![7; 1000]).unwrap();
    }
    let full = SendError::QueueFull { frames: 3, bytes: 3000 };
    assert_eq!(a.network.send(b_id, vec![7]), Err(full));
    assert_eq!(
        a.network.send(b_id, vec![7; 1001]),
        Err(SendError::Length { len: 1001, max: 1000 })
    );
    assert_eq!(a.network.send(b_id, vec![]), Err(SendError::Length { len: 0, max: 1000 }));
    assert_eq!(a.network.send(PeerId::random(), vec![7]), Err(SendError::NotConnected));
}

#[tokio::test]
async fn a_peer_that_reads_nothing_costs_a_bounded_queue() {
    let (mut a, b) = pair(tcp).await;
    let b_id = b.id();
    // `b` is not polled. Its connection stops reading when a few frames wait for its owner.
    let filling = async {
        let mut accepted = 0;
        loop {
            match a.network.send(b_id, vec![1; 64 * 1024]) {
                Ok(()) => accepted += 1,
                Err(_) if accepted > 1000 => panic!("{accepted} frames were accepted"),
                Err(_) => {
                    // The queue is full. Give the connection some time to send more.
                    let event =
                        tokio::time::timeout(Duration::from_millis(300), a.network.next_event());
                    if event.await.is_err() && a.network.send(b_id, vec![1]).is_err() {
                        return accepted;
                    }
                }
            }
        }
    };
    let accepted = tokio::time::timeout(LIMIT, filling).await.expect("the queue fills up");
    assert!(accepted >= 16, "a megabyte fits the queue");
}

#[tokio::test]
async fn closing_delivers_what_was_queued() {
    for config in [tcp, quic] {
        let (mut a, mut b) = pair(config).await;
        for i in 0..1000u32 {
            a.network.send(b.id(), i.to_le_bytes().to_vec()).unwrap();
        }
        let Node { network, .. } = a;
        let closing = network.close(LIMIT);
        let receiving = async {
            for i in 0..1000u32 {
                assert_eq!(b.until(frame).await, i.to_le_bytes());
            }
            assert_eq!(b.until(disconnected).await, DownReason::Finished);
            // A dropped network ends its connections, so `b` must live until `a` has closed.
            b
        };
        let ((drained, _), _b) = tokio::join!(closing, receiving);
        assert!(drained);
    }
}

#[tokio::test]
async fn a_paused_network_is_away_and_comes_back_at_the_same_address() {
    for config in [tcp, quic] {
        let (mut a, mut b) = pair(config).await;
        let (id, address) = (a.id(), a.network.listen_addrs().remove(0));
        a.network.send(b.id(), b"last".to_vec()).unwrap();
        let hearing = async { (b.until(frame).await, b.until(disconnected).await) };
        let ((is_drained, _), heard) = tokio::join!(a.network.pause(LIMIT), hearing);
        assert!(is_drained && heard == (b"last".to_vec(), DownReason::Finished), "{heard:?}");

        let idle = IdleNetwork::new(a.network);
        b.network.dial(address.clone());
        b.until(dial_failed).await;

        let mut a = Node { network: idle.wake(Some("next".into())).await, seen: VecDeque::new() };
        assert_eq!(a.network.counters().frames_in, 0);
        b.network.dial(address);
        assert_eq!(b.until_among(&mut [&mut a], connected).await, id);
        b.network.send(id, b"first".to_vec()).unwrap();
        assert_eq!(a.until_among(&mut [&mut b], frame).await, b"first");
    }
}

#[tokio::test]
async fn two_that_close_at_once_do_not_wait_for_each_other() {
    let (a, b) = pair(tcp).await;
    let (a, b) = tokio::join!(a.network.close(LIMIT), b.network.close(LIMIT));
    assert!(a.0 && b.0);
}

#[tokio::test]
async fn everything_on_still_exchanges_frames() {
    let everything = || NetworkConfig {
        listen: [tcp().listen, quic().listen].concat(),
        ..NetworkConfig::default()
    };
    let (mut a, mut b) = pair(everything).await;
    a.network.send(b.id(), b"hello".to_vec()).unwrap();
    assert_eq!(b.until_among(&mut [&mut a], frame).await, b"hello");
}
