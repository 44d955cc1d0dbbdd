//! The `Sprawl-Writer` header.

use std::time::Duration;

use sprawl_client::{Message, Producer, PublishError};

use super::mock::{Mock, Reply, soon};
use super::wire::{Verdict, published, results, stored};

fn producer(node: &Mock) -> Producer {
    let builder = node.client().producer().max_in_flight(1).linger(Duration::from_secs(50));
    builder.build().expect("valid settings")
}

/// Sends one batch. An empty id is generated.
async fn publish(producer: &Producer, ids: &[&str]) -> Result<(), PublishError> {
    for id in ids {
        producer.send(Message::new("t", "payload").id(*id)).await.expect("queued");
    }
    soon(producer.flush()).await
}

/// Returns the header of each request, without the name, which must be the prefix of the ids.
fn headers(node: &Mock) -> Vec<String> {
    let requests = node.requests();
    let id = published(&requests[0]).remove(0).id;
    let (name, _) = id.split_once('-').expect("a generated id");
    let shorten = |header: &String| header.replace(&format!("{name}/"), "");
    let headers = requests.iter().map(|request| request.headers.get("sprawl-writer"));
    headers.map(|header| header.map_or("none".to_owned(), shorten)).collect()
}

#[tokio::test]
async fn batch_keeps_its_number_over_retries_and_halving() {
    let node = Mock::start(|request, count| match count {
        0 => Reply::Disconnect,
        1 => Reply::problem(413, "no"),
        _ => stored(request),
    })
    .await;
    let producer = producer(&node);
    publish(&producer, &["", ""]).await.expect("stored");
    publish(&producer, &[""]).await.expect("stored");
    assert_eq!(headers(&node), ["1/1", "1/1", "1/1", "1/1", "1/2"]);
}

#[tokio::test]
async fn only_an_unknown_outcome_ends_the_lane_and_its_resend_has_no_header() {
    let node = Mock::start(|request, count| match count {
        0 | 2 => Reply::problem(403, "no"),
        1 => results(request, |_| Verdict::Unknown),
        _ => stored(request),
    })
    .await;
    let producer = producer(&node);
    let refused = publish(&producer, &[""]).await.expect_err("denied");
    assert!(matches!(refused, PublishError::NotStored { .. }));
    let lost = publish(&producer, &[""]).await.expect_err("denied");
    assert!(matches!(lost, PublishError::OutcomeUnknown { .. }));
    for id in ["mine", lost.id(), "other"] {
        publish(&producer, &["", id]).await.expect("stored");
    }
    assert_eq!(headers(&node), ["1/1", "1/2", "1/2", "2/1", "none", "2/3"]);
}
