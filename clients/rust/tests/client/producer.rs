//! The producer: batching, retries, key order, backpressure and outcomes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sprawl_client::{
    Client, Error, Message, Producer, ProducerBuilder, PublishError, Receipt, TraceContext,
};

use super::mock::{Mock, Reply, refusing_node, soon};
use super::wire::{Published, Verdict, hex, published, results, stored};

/// Returns the settings of a producer that sends only full batches, or on a flush.
fn patient(node: &Mock) -> ProducerBuilder {
    let builder = node.client().producer().delivery_timeout(Duration::from_secs(100));
    builder.max_in_flight(1).linger(Duration::from_secs(99))
}

fn keyed(id: &str, key: &str) -> Message {
    Message::new("t", "payload").id(id).key(key)
}

/// Sends messages, flushes, and returns their outcomes.
async fn send_all(
    builder: ProducerBuilder,
    messages: impl IntoIterator<Item = Message>,
) -> Vec<Result<Receipt, PublishError>> {
    let producer = builder.build().expect("valid settings");
    let mut pending = Vec::new();
    for message in messages {
        pending.push(producer.send(message).await.expect("queued"));
    }
    let flushed = soon(producer.flush()).await;
    let mut outcomes = Vec::new();
    for receipt in pending {
        outcomes.push(receipt.await);
    }
    assert_eq!(flushed.is_ok(), outcomes.iter().all(Result::is_ok));
    producer.flush().await.expect("a failure is reported once");
    outcomes
}

/// Returns the ids of each request, concatenated.
fn ids(node: &Mock) -> Vec<String> {
    let requests = node.requests();
    requests.iter().map(|it| published(it).into_iter().map(|it| it.id).collect()).collect()
}

fn all_published(node: &Mock) -> Vec<Published> {
    node.requests().iter().flat_map(published).collect()
}

#[tokio::test]
async fn request_has_the_documented_layout() {
    let node = Mock::start(|_, _| Reply::problem(403, "no")).await;
    let full = keyed("a", "k").content_type("c").header("n", "v").priority(9);
    let full = full.delay(Duration::from_micros(1)).ttl(Duration::from_secs(1));
    send_all(patient(&node), [full, Message::new("t", vec![0xff]).id("b")]).await;
    let request = &node.requests()[0];
    assert_eq!(request.line, "POST /publish/batch");
    assert_eq!(request.headers["accept"], "application/vnd.sprawl.batch");
    assert_eq!(request.headers["content-type"], "application/vnd.sprawl.batch");
    let expected = "01 01 02 00 00 00
        ff 00 01 00 00 00 74 01 00 00 00 61 01 00 00 00 6b 01 00 00 00 63
        01 00 00 00 01 00 00 00 6e 01 00 00 00 76
        01 00 00 00 00 00 00 00 e8 03 00 00 00 00 00 00 09
        07 00 00 00 70 61 79 6c 6f 61 64
        02 00 01 00 00 00 62 01 00 00 00 ff";
    assert_eq!(request.body, hex(expected));
}

#[tokio::test]
async fn linger_sends_without_a_flush() {
    let node = Mock::start(|request, _| stored(request)).await;
    let producer = node.client().producer().build().expect("valid settings");
    let receipt = soon(producer.publish(Message::new("t", "x"))).await.expect("stored");
    assert_eq!((vec![receipt.id], receipt.partition, receipt.offset), (ids(&node), 7, 0));
}

#[tokio::test]
async fn retries_repeat_ids_in_order_before_later_batches() {
    let node = Mock::start(|request, count| match count {
        0 => Reply::Disconnect,
        1 => Reply::ok(b"not a batch".to_vec()),
        2 => results(request, |_| Verdict::Unknown),
        _ => stored(request),
    })
    .await;
    let messages = ["a", "b", "c"].map(|id| keyed(id, "k"));
    let outcomes = send_all(patient(&node).max_in_flight(4).batch_messages(2), messages).await;
    assert!(outcomes.iter().all(Result::is_ok));
    assert_eq!(ids(&node), ["ab", "ab", "ab", "ab", "c"]);
}

#[tokio::test]
async fn retry_after_is_the_least_wait() {
    let node = Mock::start(|request, count| match count {
        0 => Reply::Response(429, "retry-after: 1\r\n".to_owned(), Vec::new()),
        _ => stored(request),
    })
    .await;
    assert!(send_all(patient(&node), [keyed("a", "")]).await[0].is_ok());
    let requests = node.requests();
    assert!(requests[1].time - requests[0].time >= Duration::from_secs(1));
}

#[tokio::test]
async fn overtaken_message_fails_instead_of_being_retried() {
    let node = Mock::start(|request, count| {
        results(request, |message| match (count, message.id.as_str()) {
            (0, "a" | "c" | "e" | "f") => Verdict::Refused(503),
            (0, "d") => Verdict::Unknown,
            _ => Verdict::Stored,
        })
    })
    .await;
    let keys = [("a", "1"), ("b", "1"), ("c", "2"), ("d", "2"), ("e", "3"), ("f", ""), ("g", "")];
    let outcomes = send_all(patient(&node), keys.map(|(id, key)| keyed(id, key))).await;
    let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    assert_eq!(failures.iter().map(PublishError::id).collect::<Vec<_>>(), ["a", "c"]);
    for failure in failures {
        assert!(matches!(failure, PublishError::NotStored { cause: Error::KeyOrder(_), .. }));
    }
    assert_eq!(ids(&node), ["abcdefg", "def"]);
}

#[tokio::test]
async fn oversized_batch_is_halved_and_one_message_fails_alone() {
    let node = Mock::start(|request, _| match published(request).iter().any(|it| it.id == "c") {
        true => Reply::problem(413, "no"),
        false => stored(request),
    })
    .await;
    let outcomes = send_all(patient(&node), ["a", "b", "c", "d"].map(|id| keyed(id, "k"))).await;
    let statuses = outcomes.iter().map(|it| it.as_ref().err().and_then(|it| it.cause().status()));
    assert_eq!(statuses.collect::<Vec<_>>(), [None, None, Some(413), None]);
    assert_eq!(ids(&node), ["abcd", "ab", "cd", "c", "d"]);
}

#[tokio::test]
async fn invalid_message_fails_alone() {
    let node = Mock::start(|request, _| {
        results(request, |it| if it.id == "a" { Verdict::Refused(422) } else { Verdict::Stored })
    })
    .await;
    let producer = patient(&node).build().expect("valid settings");
    let crowded = (0..101).fold(keyed("x", ""), |it, name| it.header(name.to_string(), ""));
    let keyless = Message::tombstone("t", "");
    for message in [Message::new("", ""), keyed("x", "").priority(10), crowded, keyless] {
        let error = producer.send(message).await.expect_err("invalid");
        assert!(matches!(error, PublishError::NotStored { cause: Error::Invalid(_), .. }));
    }
    let outcomes = send_all(patient(&node), [keyed("a", "k"), keyed("b", "k")]).await;
    assert!(matches!(outcomes[..], [Err(PublishError::NotStored { .. }), Ok(_)]));
    assert_eq!(ids(&node), ["ab"]);
}

#[tokio::test]
async fn lost_response_stays_unknown_after_a_refusal() {
    let node = Mock::start(|request, count| match count {
        0 => stored(request),
        1 => Reply::Disconnect,
        _ => Reply::problem(403, "no"),
    })
    .await;
    let outcomes = send_all(patient(&node).batch_messages(1), [keyed("a", ""), keyed("b", "")]);
    let error = outcomes.await.remove(1).expect_err("denied");
    assert!(matches!(error, PublishError::OutcomeUnknown { .. }), "{error:?}");
    assert_eq!((error.id(), error.cause().status()), ("b", Some(403)));
}

#[tokio::test]
async fn delivery_timeout_tells_not_stored_from_unknown() {
    let (refusing, _socket) = refusing_node();
    let silent = Mock::start(|_, _| Reply::Silence).await;
    let proxy = Mock::start(|_, _| Reply::Response(502, String::new(), b"<html>".to_vec())).await;
    let check = |url: String, is_unknown: bool| async move {
        let builder = Client::new([&url]).expect("a valid URL").producer();
        let builder = builder.delivery_timeout(Duration::from_secs(5));
        let error = send_all(builder, [keyed("a", "")]).await.remove(0).expect_err("late");
        assert_eq!(matches!(error, PublishError::OutcomeUnknown { .. }), is_unknown, "{error:?}");
        assert!(matches!(error.cause(), Error::DeliveryTimeout(Some(_))), "{error:?}");
    };
    tokio::join!(check(refusing, false), check(silent.url, true), check(proxy.url, true));
}

#[tokio::test]
async fn full_buffer_ends_the_linger_and_blocks_send() {
    let is_up = Arc::new(AtomicBool::new(false));
    let seen = is_up.clone();
    let node = Mock::start(move |request, _| match seen.load(Ordering::Relaxed) {
        true => stored(request),
        false => Reply::problem(503, "no"),
    })
    .await;
    let producer = patient(&node).buffer_bytes(1).build().expect("valid settings");
    producer.send(keyed("a", "")).await.expect("queued");
    tokio::select! {
        biased;
        _ = producer.send(keyed("cancelled", "")) => panic!("the buffer is full"),
        _ = node.wait_for("POST", 2) => is_up.store(true, Ordering::Relaxed),
    }
    soon(producer.send(keyed("b", ""))).await.expect("queued");
    soon(producer.close()).await.expect("stored");
    let mut sent = ids(&node);
    sent.dedup();
    assert_eq!(sent, ["a", "b"]);
}

#[tokio::test]
async fn close_and_drop_send_the_queued_messages() {
    let node = Mock::start(|request, _| stored(request)).await;
    let [closed, dropped] = [(); 2].map(|()| patient(&node).build().expect("valid settings"));
    closed.send(keyed("a", "")).await.expect("queued");
    soon(closed.close()).await.expect("stored");
    let error = closed.send(keyed("x", "")).await.expect_err("closed");
    assert!(matches!(error, PublishError::NotStored { cause: Error::Closed, .. }));
    let pending = dropped.send(keyed("b", "")).await.expect("queued");
    drop(dropped);
    soon(pending).await.expect("stored");
    assert_eq!(ids(&node), ["a", "b"]);
}

#[test]
fn stopped_runtime_leaves_the_outcome_unknown() {
    let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
    let (refusing, _socket) = refusing_node();
    let client = Client::new([refusing]).expect("a valid URL");
    assert!(matches!(client.producer().build(), Err(Error::Invalid(_))));
    let (producer, pending) = runtime().block_on(async {
        let producer = client.producer().build().expect("valid settings");
        let pending = producer.send(keyed("a", "")).await.expect("queued");
        (producer, pending)
    });
    assert!(matches!(runtime().block_on(pending), Err(PublishError::OutcomeUnknown { .. })));
    assert!(runtime().block_on(producer.flush()).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_senders_keep_their_keys_in_order() {
    async fn send_numbers(producer: Arc<Producer>, key: u8) {
        for number in 0..=u8::MAX {
            let message = Message::new("t", vec![number]).key(key.to_string());
            producer.send(message).await.expect("queued");
        }
    }
    let node = Mock::start(|request, _| stored(request)).await;
    let builder = node.client().producer().batch_messages(50).buffer_bytes(100_000);
    let producer = Arc::new(builder.build().expect("valid settings"));
    let senders: Vec<_> =
        (0..8).map(|key| tokio::spawn(send_numbers(producer.clone(), key))).collect();
    for sender in senders {
        soon(sender).await.expect("no panic");
    }
    soon(producer.close()).await.expect("stored");
    let mut by_key: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for message in all_published(&node) {
        by_key.entry(message.key).or_default().extend(message.payload);
    }
    assert_eq!(by_key.len(), 8);
    assert!(by_key.into_values().all(|numbers| numbers.into_iter().eq(0..=u8::MAX)));
}

#[tokio::test]
async fn trace_hook_never_overwrites_a_header() {
    let node = Mock::start(|request, _| stored(request)).await;
    let builder = patient(&node).trace(|| {
        Some(TraceContext { traceparent: "parent".into(), tracestate: Some("state".into()) })
    });
    let plain = keyed("a", "");
    let own = ["Traceparent", "tracestate"].map(|name| plain.clone().header(name, "own"));
    send_all(builder, [plain].into_iter().chain(own)).await;
    let headers = all_published(&node).into_iter().map(|it| format!("{:?}", it.headers));
    let expected = [
        r#"{"traceparent": "parent", "tracestate": "state"}"#,
        r#"{"Traceparent": "own"}"#,
        r#"{"traceparent": "parent", "tracestate": "own"}"#,
    ];
    assert_eq!(headers.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn payload_is_encrypted_once_and_a_tombstone_is_not() {
    let node =
        Mock::start(|it, count| if count == 0 { Reply::Disconnect } else { stored(it) }).await;
    let keyring = super::encryption::documented_keyring();
    let messages = [keyed("a", "k"), Message::new("t", "").key("k"), Message::tombstone("t", "k")];
    send_all(patient(&node).keyring(keyring.clone()), messages).await;
    let sent = all_published(&node);
    assert_eq!(sent[..3], sent[3..]);
    assert_eq!(keyring.decrypt(&sent[0].payload, b"k"), Ok(b"payload".to_vec()));
    assert_eq!(keyring.decrypt(&sent[1].payload, b"k"), Ok(Vec::new()));
    assert!(sent[2].payload.is_empty());
}

#[tokio::test]
async fn close_fails_the_remaining_messages_at_its_deadline() {
    let node = Mock::start(|_, _| Reply::Silence).await;
    let client = Client::builder([&node.url]).close_timeout(Duration::from_millis(10)).build();
    let producer = client.expect("valid").producer().batch_messages(1).build().expect("valid");
    let sent = producer.send(Message::new("t", "").key("k")).await.expect("queued");
    let queued = producer.send(Message::new("t", "").key("k")).await.expect("queued");
    node.wait_for("/publish", 1).await;
    let error = soon(producer.close()).await.expect_err("no response");
    assert!(matches!(error.cause(), Error::Close(it) if it.unsent == 2), "{error:?}");
    assert!(matches!(sent.await, Err(PublishError::OutcomeUnknown { .. })));
    assert!(matches!(queued.await, Err(PublishError::NotStored { .. })));
}
