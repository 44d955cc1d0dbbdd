//! The consumer: settlements, key order, leases, membership and close.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bytes::BufMut as _;
use serde_json::{Value, json};
use sprawl_client::{
    Client, Consumer, ConsumerBuilder, DecryptionError, Delivery, Error, Seek, Start, TraceContext,
};

use super::encryption::{documented_envelope, documented_keyring};
use super::mock::{Mock, Reply, Request, soon};
use super::wire::{Pulled, pull, put};

/// Seconds that no test reaches.
pub(super) const LONG: f64 = 600.0;

/// Starts a node that answers pulls with `pulls`, and then with silence. The members are `m1`, `m2`
/// and so on. `special` can answer any request instead.
pub(super) async fn node_with(
    (ack_wait, session_timeout): (f64, f64),
    pulls: Vec<Vec<u8>>,
    mut special: impl FnMut(&Request) -> Option<Reply> + Send + 'static,
) -> Mock {
    let mut pulls = pulls.into_iter();
    let mut joins = 0;
    Mock::start(move |request, _| {
        special(request).unwrap_or_else(|| match request.line.as_str() {
            "POST /subscribe" => {
                joins += 1;
                Reply::json(json!({"id": format!("m{joins}"), "session_timeout": session_timeout}))
            }
            line if line.contains("/messages?") => pulls.next().map_or(Reply::Silence, Reply::ok),
            _ => Reply::json(json!({"ack_wait": ack_wait, "expired": []})),
        })
    })
    .await
}

pub(super) async fn node(pulls: Vec<Vec<u8>>) -> Mock {
    node_with((LONG, LONG), pulls, |_| None).await
}

pub(super) fn message(offset: u64, key: &'static str) -> Pulled {
    Pulled { offset, key, ..Pulled::default() }
}

/// Returns a pull response with one message per key, from offset 0.
pub(super) fn keyed(keys: &[&'static str]) -> Vec<u8> {
    pull(&(0..).zip(keys).map(|(offset, key)| message(offset, key)).collect::<Vec<_>>())
}

pub(super) async fn start(builder: ConsumerBuilder) -> Consumer {
    soon(builder.topics(["t"]).subscribe()).await.expect("subscribed")
}

async fn next(consumer: &Consumer, offset: u64) -> Delivery {
    let delivery = soon(consumer.receive()).await.expect("a message");
    assert_eq!(delivery.offset, offset);
    delivery
}

/// Returns the settlements and leaves as text, with one entry per token.
pub(super) fn settlements(node: &Mock) -> Vec<String> {
    let mut found = Vec::new();
    for request in node.requests() {
        if request.line.starts_with("DELETE") {
            found.push(request.line);
        } else if let Some(verb @ ("ack" | "nack" | "release")) = request.line.rsplit('/').next() {
            let Value::Object(mut options) = request.json() else { panic!("expected an object") };
            let tokens: Vec<String> =
                serde_json::from_value(options.remove("tokens").into()).expect("tokens");
            options.sort_keys();
            let options: String =
                options.iter().map(|(it, value)| format!(" {it}={value}")).collect();
            found.extend(tokens.iter().map(|token| format!("{verb} {token}{options}")));
        }
    }
    found
}

/// Records the background errors of a consumer.
pub(super) fn with_log(builder: ConsumerBuilder) -> (ConsumerBuilder, impl Fn() -> Vec<String>) {
    let log = Arc::new(Mutex::new(Vec::new()));
    let written = log.clone();
    let builder = builder.on_error(move |operation, error| {
        written.lock().expect("no panic").push(format!("{operation}: {error}"));
    });
    (builder, move || log.lock().expect("no panic").clone())
}

#[tokio::test]
async fn subscribe_sends_the_given_settings() {
    let node = node(Vec::new()).await;
    let second = Duration::from_secs(1);
    let builder = node.client().group("g").start(Start::Earliest).ack_wait(second).max_deliver(3);
    let builder = builder.backoff([second]).expires(None).filter(json!({"key": "k"}));
    start(builder.instance_id("i").session_timeout(second)).await;
    let expected = json!({
        "group": "g", "topics": ["t"], "from": "earliest", "ack_wait": "1000ms", "max_deliver": 3,
        "backoff": ["1000ms"], "expires": null, "filter": {"key": "k"}, "instance_id": "i",
        "session_timeout": "1000ms",
    });
    assert_eq!(node.requests()[0].json(), expected);
    // A dropped member leaves too.
    node.wait_for("DELETE /subscriptions/m1", 1).await;
}

#[tokio::test]
async fn every_field_is_decoded_and_every_truncation_is_an_error() {
    let mut body = vec![1, 4, 1, 0, 0, 0, 1, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0xff, 0x0f, 2, 0, 0, 0];
    [3, 1_000].into_iter().for_each(|number| body.put_u64_le(number));
    [&b"t"[..], b"id", b"\xff", b"text/plain"].iter().for_each(|field| put(&mut body, field));
    body.put_u32_le(2);
    ["Traceparent", "parent", "null"].iter().for_each(|field| put(&mut body, field));
    body.put_u32_le(u32::MAX);
    [2_000, 3_000].into_iter().for_each(|number| body.put_u64_le(number));
    body.push(9);
    put(&mut body, "name");
    [5, 4_000].into_iter().for_each(|number| body.put_u64_le(number));
    body.put_u32_le(6);
    ["token", "payload"].iter().for_each(|field| put(&mut body, field));

    let consumer = start(node(vec![body.clone()]).await.client().subscription("s")).await;
    let it = next(&consumer, 3).await;
    let times = [Some(it.timestamp), it.deliver_at, it.expires_at, it.create_time];
    assert_eq!(times, [1, 2, 3, 4].map(|n| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(n))));
    assert_eq!((it.topic.as_str(), it.partition, it.priority, it.attempt), ("t", 2, 9, 6));
    assert_eq!((it.id.as_deref(), it.content_type.as_deref()), (Some("id"), Some("text/plain")));
    assert_eq!((it.key.as_deref(), it.payload()), (Some(&b"\xff"[..]), Ok(&b"payload"[..])));
    assert_eq!((&it.producer, &it.headers[1].value), (&Some(("name".to_owned(), 5)), &None));
    let context = TraceContext { traceparent: "parent".to_owned(), tracestate: None };
    assert_eq!(it.trace_context(), Some(context));

    let mut broken: Vec<_> = (0..body.len()).map(|length| body[..length].to_vec()).collect();
    broken.push([&body[..], &[0]].concat());
    let count = broken.len();
    let client = node(broken).await.client();
    for _ in 0..count {
        let result = soon(start(client.subscription("s")).await.receive()).await;
        assert!(matches!(result, Err(Error::Protocol(_))), "{result:?}");
    }
}

#[tokio::test]
async fn close_of_a_member_settles_and_leaves_without_nacks() {
    let node = node(vec![keyed(&["a", "b", "c"])]).await;
    let consumer = start(node.client().group("g")).await;
    next(&consumer, 0).await.ack().expect("queued");
    let late = next(&consumer, 1).await;
    for _ in 0..2 {
        soon(consumer.close()).await.expect("closed");
    }
    assert!(matches!(late.ack(), Err(Error::Closed)));
    assert!(matches!(consumer.receive().await, Err(Error::Closed)));
    assert_eq!(settlements(&node), ["ack t0", "DELETE /subscriptions/m1"]);
}

#[tokio::test]
async fn settlements_keep_their_order_and_close_of_a_subscription_releases_the_rest() {
    let node = node(vec![keyed(&["k"; 7])]).await;
    let consumer = start(node.client().subscription("s")).await;
    next(&consumer, 0).await.ack().expect("queued");
    next(&consumer, 1).await.nack().expect("queued");
    next(&consumer, 2).await.ack().expect("queued");
    next(&consumer, 3).await.nack_after(Duration::MAX).expect("queued");
    next(&consumer, 4).await.dead_letter().expect("queued");
    drop(next(&consumer, 5).await);
    soon(consumer.close()).await.expect("closed");
    let expected = [
        "ack t0",
        "nack t1",
        "ack t2",
        r#"nack t3 delay="604800000ms""#,
        "nack t4 dead_letter=true",
        "nack t5",
        "release t6",
    ];
    assert_eq!(settlements(&node), expected);
}

#[tokio::test]
async fn close_gives_up_after_one_retry_period() {
    let refuse = |it: &Request| it.line.ends_with("ack").then(|| Reply::problem(503, "no"));
    let node = node_with((LONG, LONG), vec![keyed(&["a", "b"])], refuse).await;
    let client = Client::builder([&node.url]).retry_timeout(Duration::ZERO).build();
    let consumer = start(client.expect("valid settings").subscription("s")).await;
    next(&consumer, 0).await.ack().expect("queued");
    assert_eq!(soon(consumer.close()).await.expect_err("unavailable").status(), Some(503));
    assert_eq!(settlements(&node), ["ack t0"]);
}

#[tokio::test]
async fn nack_and_dead_letter_drop_only_the_revoked_messages() {
    let messages = [
        message(0, "a"),
        message(1, "a"),
        message(2, "b"),
        message(3, "b"),
        Pulled { priority: Some(1), ..message(4, "a") },
        Pulled { is_delayed: true, ..message(5, "a") },
        message(6, ""),
        message(7, ""),
    ];
    let node = node(vec![pull(&messages)]).await;
    let consumer = start(node.client().group("g")).await;
    next(&consumer, 0).await.nack().expect("queued");
    next(&consumer, 2).await.dead_letter().expect("queued");
    for offset in 4..8 {
        next(&consumer, offset).await.nack().expect("queued");
    }
    soon(consumer.flush()).await.expect("sent");
    let expected = ["t0", "t2 dead_letter=true", "t4", "t5", "t6", "t7"];
    assert_eq!(settlements(&node), expected.map(|rest| format!("nack {rest}")));
}

#[tokio::test]
async fn held_and_buffered_leases_are_extended() {
    let node = node_with((6.0, LONG), vec![keyed(&["a", "b", "c"])], |_| None).await;
    let consumer = start(node.client().subscription("s")).await;
    next(&consumer, 0).await.ack().expect("queued");
    let _held = next(&consumer, 1).await;
    let extensions = node.wait_for("/extend", 3).await;
    assert_eq!(extensions[2].json(), json!({"tokens": ["t1", "t2"], "by": "6000ms"}));
    drop(next(&consumer, 2).await);
}

#[tokio::test]
async fn leases_end_after_max_lease_and_free_their_slots() {
    let pulls = vec![keyed(&["a", "b"]), pull(&[message(2, "c")])];
    let node = node_with((9.0, LONG), pulls, |_| None).await;
    // Ends when the first extension is due. Messages that are not taken by then are released.
    let max_lease = Duration::from_secs(3);
    let builder = node.client().subscription("s").max_unsettled(2).max_lease(max_lease);
    let consumer = start(builder).await;
    let _held = [next(&consumer, 0).await, next(&consumer, 1).await, next(&consumer, 2).await];
    let pulls = node.wait_for("/messages?", 2).await;
    assert!(pulls[1].time - pulls[0].time >= Duration::from_secs(9));
    assert!(node.wait_for("/extend", 0).await.is_empty());
}

#[tokio::test]
async fn rejected_extension_releases_only_buffered_messages() {
    let reject = |it: &Request| {
        let is_rejected = it.line.ends_with("/extend") || it.line.ends_with("/ack");
        is_rejected.then(|| Reply::json(json!({"expired": it.json()["tokens"]})))
    };
    let node = node_with((6.0, LONG), vec![keyed(&["a", "b"])], reject).await;
    let (builder, errors) = with_log(node.client().group("g"));
    let consumer = start(builder).await;
    let held = next(&consumer, 0).await;
    node.wait_for("/release", 1).await;
    held.ack().expect("queued");
    soon(consumer.flush()).await.expect("sent");
    assert_eq!(settlements(&node), ["release t1", "ack t0"]);
    assert_eq!(errors(), [format!("ack: {}", Error::LeaseExpired(1))]);
}

#[tokio::test]
async fn removed_member_drops_its_buffer_and_joins_again() {
    let mut is_removed = false;
    let remove = move |it: &Request| {
        is_removed |= it.line.ends_with("/m1/ack");
        (is_removed && it.line.contains("/m1")).then(|| Reply::problem(404, "no"))
    };
    let pulls = vec![keyed(&["a", "b"]), pull(&[message(5, "a")])];
    let node = node_with((LONG, 0.3), pulls, remove).await;
    let consumer = start(node.client().group("g")).await;
    let held = next(&consumer, 0).await;
    node.wait_for("/m1/heartbeat", 2).await;
    held.ack().expect("queued");
    soon(consumer.flush()).await.expect("an expired ack is no failure");
    let _held = next(&consumer, 5).await;
    node.wait_for("/m2/heartbeat", 1).await;
    let joins = node.wait_for("POST /subscribe", 2).await;
    assert!(joins[0].json()["instance_id"].is_string());
    assert_eq!(joins[0].json(), joins[1].json());
    soon(consumer.close()).await.expect("closed");
    assert_eq!(settlements(&node), ["ack t0", "DELETE /subscriptions/m2"]);
}

#[tokio::test]
async fn outage_is_retried_and_a_deleted_subscription_is_an_error() {
    let mut statuses = [503, 404].into_iter();
    let fail = move |it: &Request| {
        if !it.line.contains("/messages?") {
            return None;
        }
        let status = statuses.next()?;
        Some(Reply::problem(status, "no"))
    };
    let node = node_with((LONG, LONG), Vec::new(), fail).await;
    let (builder, errors) = with_log(node.client().subscription("s"));
    let consumer = builder.subscribe().await.expect("attached");
    assert_eq!(node.requests()[0].line, "GET /subscriptions/s");
    assert_eq!(soon(consumer.receive()).await.expect_err("deleted").status(), Some(404));
    assert_eq!(errors(), ["pull: 503 Test: why"]);
}

#[tokio::test]
async fn cancelled_receive_loses_nothing_and_close_ends_a_waiting_one() {
    let node = node(vec![keyed(&["a"])]).await;
    let consumer = start(node.client().group("g")).await;
    tokio::select! {
        biased;
        _ = node.wait_for("/messages?", 1) => {}
        _ = consumer.receive() => panic!("the response follows the request"),
    }
    next(&consumer, 0).await.ack().expect("queued");
    let close = async {
        node.wait_for("/messages?", 2).await;
        consumer.close().await
    };
    let ended = soon(async { tokio::join!(consumer.receive(), close) }).await;
    assert!(matches!(ended, (Err(Error::Closed), Ok(()))), "{ended:?}");
}

#[tokio::test]
async fn decryption_error_affects_one_message() {
    let with = |offset, key, payload| Pulled { payload, ..message(offset, key) };
    let body = pull(&[
        with(0, "customer-8", Some(documented_envelope())),
        with(1, "customer-7", Some(documented_envelope())),
        with(2, "k", Some(b"plain".to_vec())),
        with(3, "k", None),
    ]);
    for allow_plaintext in [false, true] {
        let builder = node(vec![body.clone()]).await.client().subscription("s");
        let builder = builder.keyring(documented_keyring()).allow_plaintext(allow_plaintext);
        let consumer = start(builder).await;
        assert_eq!(next(&consumer, 0).await.payload(), Err(DecryptionError::Tampered));
        assert_eq!(next(&consumer, 1).await.payload(), Ok(&b"hello"[..]));
        let plain = allow_plaintext.then_some(&b"plain"[..]).ok_or(DecryptionError::NotEncrypted);
        assert_eq!(next(&consumer, 2).await.payload(), plain);
        assert_eq!(next(&consumer, 3).await.has_null_payload(), allow_plaintext);
    }
}

#[tokio::test]
async fn pull_is_a_prefetch_while_another_message_is_held() {
    let node = node(vec![keyed(&["a"]); 3]).await;
    let consumer = start(node.client().subscription("s").pull_messages(1)).await;
    next(&consumer, 0).await.ack().expect("queued");
    let _held = [next(&consumer, 0).await, next(&consumer, 0).await];
    let pulls = node.wait_for("/messages?", 3).await;
    let marked: Vec<_> =
        pulls.iter().map(|it| it.headers.contains_key("sprawl-prefetch")).collect();
    assert_eq!(marked, [false, false, true]);
}

#[tokio::test]
async fn seek_settles_and_releases_first() {
    let node = node(vec![keyed(&["a", "b"]), pull(&[message(7, "a")])]).await;
    let consumer = start(node.client().group("g")).await;
    next(&consumer, 0).await.ack().expect("queued");
    soon(consumer.seek(Seek::to(Start::Offset(7)).topic("t").partition(0))).await.expect("moved");
    assert_eq!(settlements(&node), ["ack t0", "release t1"]);
    let last = node.requests().pop().expect("a request");
    assert_eq!(last.line, "POST /subscriptions/g/seek");
    assert_eq!(last.json(), json!({"to": "7", "topic": "t", "partition": 0}));
    drop(next(&consumer, 7).await);
}

#[tokio::test]
async fn busy_consumer_gives_back_its_prefetched_messages() {
    let prefetched = pull(&[message(1, ""), message(2, ""), message(3, "")]);
    let node = node(vec![keyed(&[""]), prefetched, pull(&[message(4, "")])]).await;
    let consumer = start(node.client().subscription("s")).await;
    let _held = [next(&consumer, 0).await, next(&consumer, 1).await];
    node.wait_for("/release", 1).await;
    assert_eq!(settlements(&node), ["release t2", "release t3"]);
    let _next = next(&consumer, 4).await;
    assert!(node.wait_for("/messages?", 3).await[2].line.contains("max=1&"));
}
