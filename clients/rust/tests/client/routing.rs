//! Sending to the leader of a partition.

use std::time::Duration;

use serde_json::{Value, json};
use sprawl_client::{Client, Message, Producer, PublishError};

use super::mock::{Mock, Reply, Request, soon};
use super::wire::{Verdict, published, results, stored};

const LOOKUP: &str = "GET /topics/t/routes";
/// The id of the messages that a producer sends until it has found the nodes.
const WARM_UP: &str = "warm-up";

type Handler = fn(&Request) -> Reply;

// With both routings, n1 leads key "21" and id "c", and n2 leads key "foobar" and id "q".
fn by_ranges(node: &str) -> Value {
    json!({"node": node, "routing": "range", "leaders": ["n2", "n1"], "ranges": [
        {"start": "0000000000000000", "partition": 1},
        {"start": "8000000000000000", "partition": 0},
    ]})
}

fn by_modulo(node: &str) -> Value {
    let leaders = ["n1", "n2", "n1", "n1", "n1"];
    json!({"node": node, "routing": "modulo", "leaders": leaders, "ranges": []})
}

async fn node(routes: Value, handler: Handler) -> Mock {
    Mock::start(move |request, _| {
        if request.line == LOOKUP {
            Reply::json(routes.clone())
        } else if published(request)[0].id == WARM_UP {
            stored(request)
        } else {
            handler(request)
        }
    })
    .await
}

/// Returns a producer with one lane, whose close does not wait.
fn producer(nodes: &[&Mock]) -> Producer {
    let client = Client::builder(nodes.iter().map(|node| &node.url)).close_timeout(Duration::ZERO);
    let builder = client.build().expect("valid URLs").producer();
    builder.max_in_flight(1).linger(Duration::from_secs(50)).build().expect("valid settings")
}

/// Returns a producer that has found two nodes. The handler is that of the second.
async fn cluster(routes: fn(&str) -> Value, handler: Handler) -> (Producer, Mock, Mock) {
    let first = node(routes("n1"), stored).await;
    let second = node(routes("n2"), handler).await;
    let producer = producer(&[&first, &second]);
    soon(async {
        while second.requests().iter().all(|request| request.line == LOOKUP) {
            publish(&producer, &[(WARM_UP, "foobar")]).await;
        }
    })
    .await;
    (producer, first, second)
}

fn keyed(id: &str, key: &str) -> Message {
    Message::new("t", "payload").id(id).key(key)
}

/// Sends one batch of messages with these ids and keys.
async fn publish(producer: &Producer, messages: &[(&str, &str)]) {
    for (id, key) in messages {
        producer.send(keyed(id, key)).await.expect("queued");
    }
    soon(producer.flush()).await.expect("stored");
}

/// Returns the ids of each publish request after the warm-up, concatenated.
fn batches(node: &Mock) -> Vec<String> {
    let requests = node.requests();
    let publishes = requests.iter().filter(|request| request.line != LOOKUP);
    let ids = publishes.map(|request| published(request).into_iter().map(|it| it.id).collect());
    ids.filter(|ids: &String| ids != WARM_UP).collect()
}

fn lookups(node: &Mock) -> usize {
    node.requests().iter().filter(|request| request.line == LOOKUP).count()
}

fn last_writer(node: &Mock) -> String {
    node.requests().last().expect("a request").headers["sprawl-writer"].clone()
}

#[tokio::test]
async fn batch_is_split_by_leader() {
    for routes in [by_ranges, by_modulo] {
        let (producer, first, second) = cluster(routes, stored).await;
        let messages = [("0", "foobar"), ("1", "21"), ("q", ""), ("c", ""), ("2", "foobar")];
        publish(&producer, &messages).await;
        assert_eq!(batches(&first), ["1c"]);
        assert_eq!(batches(&second), ["0q2"]);
        assert_eq!(last_writer(&first), last_writer(&second));
        assert_eq!((lookups(&first), lookups(&second)), (1, 1));
    }
}

#[tokio::test]
async fn oversized_part_is_halved_alone() {
    let (producer, first, second) = cluster(by_ranges, |request| match published(request).len() {
        1 => stored(request),
        _ => Reply::problem(413, "no"),
    })
    .await;
    publish(&producer, &[("0", "foobar"), ("1", "21"), ("2", "foobar")]).await;
    assert_eq!(batches(&first), ["1"]);
    assert_eq!(batches(&second), ["02", "0", "2"]);
}

#[tokio::test]
async fn failed_leader_is_replaced_by_the_current_node() {
    let failures: [Handler; 3] = [
        |_| Reply::Disconnect,
        |_| Reply::problem(503, "no"),
        |request| results(request, |_| Verdict::Unknown),
    ];
    for failure in failures {
        let (producer, first, second) = cluster(by_ranges, failure).await;
        publish(&producer, &[("0", "foobar"), ("1", "21")]).await;
        assert_eq!(last_writer(&first), last_writer(&second));
        publish(&producer, &[("2", "foobar")]).await;
        assert_eq!(batches(&first), ["1", "0", "2"]);
        assert_eq!(batches(&second), ["0"]);
    }
}

#[tokio::test]
async fn close_fails_only_the_unanswered_part() {
    let (producer, _first, _second) = cluster(by_ranges, |_| Reply::Silence).await;
    let held = producer.send(keyed("0", "foobar")).await.expect("queued");
    let answered = producer.send(keyed("1", "21")).await.expect("queued");
    tokio::select! {
        _ = producer.flush() => panic!("a part has no response"),
        outcome = soon(answered) => assert!(outcome.is_ok()),
    }
    soon(producer.close()).await.expect_err("no response");
    assert!(matches!(held.await, Err(PublishError::OutcomeUnknown { .. })));
}

#[tokio::test]
async fn failed_lookup_is_cached_and_never_fails_over() {
    for status in [404, 503] {
        let first = Mock::start(move |request, _| match request.line.as_str() {
            LOOKUP => Reply::problem(status, "no"),
            _ => stored(request),
        })
        .await;
        let second = Mock::start(|_, _| Reply::problem(404, "no")).await;
        let producer = producer(&[&first, &second]);
        publish(&producer, &[("0", "foobar")]).await;
        second.wait_for(LOOKUP, 1).await;
        for _ in 0..5 {
            publish(&producer, &[("1", "foobar"), ("2", "21")]).await;
        }
        assert_eq!(batches(&first), ["0", "12", "12", "12", "12", "12"]);
        assert_eq!((lookups(&first), second.requests().len()), (1, 1));
    }
}

#[tokio::test]
async fn one_url_needs_no_lookup() {
    let node = node(by_ranges("n1"), stored).await;
    let producer = producer(&[&node]);
    publish(&producer, &[("0", "foobar")]).await;
    publish(&producer, &[("1", "21")]).await;
    assert_eq!(lookups(&node), 0);
}
