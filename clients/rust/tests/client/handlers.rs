//! `Consumer::run`: retries, concurrency, cancellation and close.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use sprawl_client::{Client, Consumer, Error, SubscriptionSettings};
use tokio::sync::{mpsc, oneshot};

use super::consumer::{LONG, keyed, message, node, node_with, settlements, start, with_log};
use super::mock::{Reply, Request, soon};
use super::wire::{Pulled, pull};

/// The offset of each handler that starts, and a sender that makes it succeed, or fail if dropped.
type Calls = mpsc::UnboundedReceiver<(u64, oneshot::Sender<()>)>;

fn run(consumer: Consumer) -> (Arc<Consumer>, Calls) {
    let consumer = Arc::new(consumer);
    let (started, calls) = mpsc::unbounded_channel();
    let running = consumer.clone();
    tokio::spawn(async move {
        let run = running.run(|message| {
            let (sender, result) = oneshot::channel();
            let _ = started.send((message.offset, sender));
            async move { result.await.map_err(|_| "no database".into()) }
        });
        run.await
    });
    (consumer, calls)
}

async fn call(calls: &mut Calls, offset: u64) -> oneshot::Sender<()> {
    let (found, sender) = soon(calls.recv()).await.expect("a call");
    assert_eq!(found, offset);
    sender
}

#[tokio::test]
async fn retry_delay_grows_until_the_subscription_has_a_backoff() {
    let messages =
        [0, 2, 9_999, 3].map(|retries| Pulled { retries, ..message(retries.into(), "") });
    let update = |it: &Request| {
        it.line.starts_with("PATCH").then(|| Reply::json(json!({"ack_wait": 9, "backoff": [1]})))
    };
    let node = node_with((LONG, LONG), vec![pull(&messages)], update).await;
    let (builder, errors) = with_log(node.client().group("g"));
    let (consumer, mut calls) = run(start(builder).await);
    for offset in [0, 2, 9_999] {
        drop(call(&mut calls, offset).await);
    }
    let last = call(&mut calls, 3).await;
    let settings = SubscriptionSettings::new().backoff([Duration::from_secs(1)]);
    consumer.update(settings).await.expect("updated");
    drop(last);
    soon(consumer.close()).await.expect("closed");
    let expected = [
        r#"nack t0 delay="2000ms" error="no database""#,
        r#"nack t2 delay="32000ms" error="no database""#,
        r#"nack t9999 delay="300000ms" error="no database""#,
        r#"nack t3 error="no database""#,
    ];
    assert_eq!(settlements(&node)[..4], expected);
    assert_eq!(errors()[0], "handler: t/0, offset 0, attempt 1: no database");
}

#[tokio::test]
async fn repeated_failures_pause_the_handlers() {
    let node = node(vec![keyed(&[""; 11])]).await;
    let builder = node.client().subscription("s").retry_delay(Duration::from_secs(600));
    let (consumer, calls) = run(start(with_log(builder).0).await);
    drop(calls);
    let mut requests = 0;
    while settlements(&node).len() < 10 {
        requests = node.wait_for("/nack", requests + 1).await.len();
    }
    soon(consumer.close()).await.expect("closed");
    assert_eq!(settlements(&node)[10..], ["release t10"]);
}

#[tokio::test]
async fn concurrent_handlers_keep_key_order_across_a_failure() {
    let node = node(vec![keyed(&["a", "a", "b", "b", "c"])]).await;
    let builder = with_log(node.client().group("g").concurrency(2)).0;
    let (_consumer, mut calls) = run(start(builder).await);
    let first = call(&mut calls, 0).await;
    call(&mut calls, 2).await.send(()).expect("running");
    let _held = call(&mut calls, 3).await;
    drop(first);
    drop(call(&mut calls, 4).await);
}

#[tokio::test]
async fn handler_can_panic_settle_and_close() {
    let node = node(vec![keyed(&["a", "b", "c", "d"])]).await;
    let (builder, errors) = with_log(node.client().subscription("s").retry_delay(Duration::ZERO));
    let consumer = Arc::new(start(builder).await);
    let run = consumer.run(|message| {
        let consumer = consumer.clone();
        async move {
            match message.offset {
                0 => panic!("a bug"),
                1 => Ok(message.with_error("bad").dead_letter()?),
                _ => Ok(consumer.close().await?),
            }
        }
    });
    soon(run).await.expect("closed");
    assert_eq!(
        settlements(&node),
        [
            r#"nack t0 error="panicked: a bug""#,
            r#"nack t1 dead_letter=true error="bad""#,
            "ack t2",
            "release t3"
        ]
    );
    assert!(errors()[0].ends_with("panicked: a bug"));
}

#[tokio::test]
async fn cancelled_run_releases_its_message() {
    let node = node(vec![keyed(&["a"])]).await;
    let consumer = start(node.client().subscription("s")).await;
    let started = tokio::sync::Notify::new();
    let run = consumer.run(|_| {
        started.notify_one();
        pending()
    });
    tokio::select! {
        ended = run => panic!("{ended:?}"),
        () = started.notified() => {}
    }
    soon(consumer.close()).await.expect("closed");
    assert_eq!(settlements(&node), ["release t0"]);
}

#[tokio::test]
async fn close_cancels_a_stuck_handler_and_counts_what_is_left() {
    let hang = |it: &Request| it.line.ends_with("/ack").then_some(Reply::Silence);
    let node = node_with((LONG, LONG), vec![keyed(&["a", "b", "c"])], hang).await;
    let client = Client::builder([&node.url]).close_timeout(Duration::from_millis(50)).build();
    let (consumer, mut calls) = run(start(client.expect("valid").subscription("s")).await);
    call(&mut calls, 0).await.send(()).expect("running");
    let mut stuck = call(&mut calls, 1).await;
    let closed = soon(consumer.close()).await;
    assert!(matches!(closed, Err(Error::Close(it)) if it.unsettled == 3), "{closed:?}");
    soon(stuck.closed()).await;
}
