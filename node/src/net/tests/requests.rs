//! Requests and their answers.

use std::assert_matches;

use super::*;

#[tokio::test]
async fn a_request_is_answered() {
    let (mut a, mut b) = pair(tcp).await;
    let id = a.network.request(b.id(), b"manifest?".to_vec());
    let (bytes, token) = b.until_among(&mut [&mut a], request).await;
    assert_eq!(bytes, b"manifest?");
    b.network.respond(token, vec![9; 100_000]).unwrap();
    let answer = a.until_among(&mut [&mut b], response).await;
    assert_eq!(answer, (id, Ok(vec![9; 100_000])));
}

#[tokio::test]
async fn a_dropped_token_is_an_answer_too() {
    let (mut a, mut b) = pair(tcp).await;
    let id = a.network.request(b.id(), b"history?".to_vec());
    drop(b.until_among(&mut [&mut a], request).await);
    let (answered, result) = a.until_among(&mut [&mut b], response).await;
    assert_eq!(answered, id);
    assert_matches!(result, Err(RequestError::NoAnswer(_)));
}

#[tokio::test]
async fn a_response_that_is_too_long_is_not_read() {
    let (mut a, mut b) =
        unlike_pair(NetworkConfig { response_len_max: 1000, ..tcp() }, tcp()).await;
    let id = a.network.request(b.id(), b"all".to_vec());
    let (_, token) = b.until_among(&mut [&mut a], request).await;
    b.network.respond(token, vec![9; 1001]).unwrap();
    let too_long = TooLong { len: 1001, max: 1000 };
    let answer = a.until_among(&mut [&mut b], response).await;
    assert_eq!(answer, (id, Err(RequestError::ResponseTooLong(too_long))));
    // The responder checks its own limit before it sends anything.
    a.network.request(b.id(), b"all".to_vec());
    let (_, token) = b.until_among(&mut [&mut a], request).await;
    let max = tcp().response_len_max;
    let refused = b.network.respond(token, vec![0; max + 1]);
    assert_eq!(refused, Err(RespondError::TooLong { len: max + 1, max }));
}

#[tokio::test]
async fn requests_are_bounded() {
    let (mut a, b) = pair(|| NetworkConfig { requests_max: 2, ..tcp() }).await;
    a.network.request(b.id(), vec![1]);
    a.network.request(b.id(), vec![2]);
    let third = a.network.request(b.id(), vec![3]);
    assert_eq!(a.until(response).await, (third, Err(RequestError::Busy(2))));
    let nowhere = a.network.request(PeerId::random(), vec![4]);
    assert_eq!(a.until(response).await, (nowhere, Err(RequestError::NotConnected)));
    let long = a.network.request(b.id(), vec![5; tcp().request_len_max + 1]);
    let (id, result) = a.until(response).await;
    assert_eq!(id, long);
    assert_matches!(result, Err(RequestError::RequestTooLong { .. }));
}
