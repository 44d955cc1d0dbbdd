//! Publish and consume rates.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{OpenNode, assert_over, batch, message};
use crate::http::get;
use crate::process::eventually;
use crate::sse::Stream;
use crate::websocket;

fn wait_until(moment: Instant) {
    eventually("the time has passed", || (Instant::now() >= moment).then_some(()));
}

#[test]
fn publish_rate_covers_every_way_to_write() {
    let node = OpenNode::start();
    node.ok("POST", "/subscribe", &json!({"id": "s", "topics": ["t"]}));
    let headers = json!({"Sprawl-Dead-Topic": "t"});
    node.ok("POST", "/publish", &json!({"topic": "dead", "payload": "x", "headers": headers}));
    let quota = json!({"name": "q", "topics": ["t"], "publish_messages_per_second": 1});
    node.ok("POST", "/quotas", &quota);
    // A request larger than the burst passes, and leaves a debt.
    node.ok("POST", "/publish/batch", &batch("t", 600));
    for (path, body) in [
        ("/publish", message("t")),
        ("/publish/batch", batch("t", 2)),
        ("/topics/t/messages", json!("raw")),
        ("/topics/t/partitions/0/append", json!({"messages": [{"payload": "x"}]})),
        ("/topics/dead/redrive", json!({})),
    ] {
        let reply = node.send("POST", path, &body);
        let seconds = assert_over(&reply, "publish_messages_per_second = 1 of quota 'q'");
        assert!((400..=601).contains(&seconds), "{path}: {seconds}");
        assert!(path.ends_with("redrive") || reply.json()["stored"] == "no", "{path}");
    }
    assert_eq!(node.ok("GET", "/quotas/q", &Value::Null)["usage"]["throttled"], 5);
    let metrics = String::from_utf8(get(&node.address, "/metrics").body).expect("text");
    let line = r#"sprawl_quota_throttled_total{quota="q",limit="publish_messages_per_second"} 5"#;
    assert!(metrics.contains(line) && metrics.contains(r#"sprawl_quota_topics{quota="q"} 1"#));

    let mixed = json!([message("free"), message("t"), message("free")]);
    let reply = node.send("POST", "/publish/batch", &mixed);
    let results = reply.json();
    assert_eq!((reply.status, &results[1]["status"]), (207, &json!(429)), "{results}");
    assert_eq!((&results[0]["offset"], &results[2]["offset"]), (&json!(0), &json!(1)));
    let frame = websocket::publish(&node.address, "/subscriptions/s/ws", "t");
    assert!(frame.to_string().contains("quota-exceeded"), "{frame}");
    assert_eq!((node.message_count("t"), node.message_count("dead")), (json!(600), json!(1)));

    node.ok("PUT", "/quotas/q", &json!({"publish_messages_per_second": 2}));
    assert_eq!(node.ok("POST", "/topics/dead/redrive", &json!({}))["redriven"], 1);
}

#[test]
fn waiting_for_retry_after_succeeds_despite_rejected_attempts() {
    let node = OpenNode::start();
    node.ok("PUT", "/topics/t", &json!({}));
    node.ok("POST", "/quotas", &json!({"name": "q", "publish_bytes_per_second": 1_000}));
    let large = json!({"topic": "t", "payload": "x".repeat(2_500)});
    let rejected = eventually("a rejection", || {
        Some(node.send("POST", "/publish", &large)).filter(|reply| reply.status != 200)
    });
    let seconds = assert_over(&rejected, "publish_bytes_per_second");
    let ready = Instant::now() + Duration::from_secs(seconds);
    assert!(seconds <= 3, "{seconds}");
    // Either the quota or the partition rejects these, and neither uses the budget.
    let failing = json!({"topic": "t", "payload": "x".repeat(500_000), "expected_offset": 999});
    for _ in 0..3 {
        let status = node.send("POST", "/publish", &failing).status;
        assert!([409, 429].contains(&status), "{status}");
    }
    wait_until(ready);
    assert_eq!(node.send("POST", "/publish", &failing).status, 409);
    assert_eq!(node.send("POST", "/publish", &large).status, 200);
}

#[test]
fn reads_are_rejected_while_in_debt() {
    let node = OpenNode::start();
    node.ok("POST", "/subscribe", &json!({"id": "s", "topics": ["*"]}));
    node.ok("POST", "/publish", &json!({"topic": "t", "id": "m", "payload": "x".repeat(5_000)}));
    node.ok("POST", "/publish", &message("free"));
    let reads = [
        "/topics/t/messages?offset=0",
        "/topics/t/messages?id=m",
        "/subscriptions/s/messages?wait=1s",
    ];
    for first in reads {
        let quota = json!({"name": "q", "topics": ["t"], "consume_bytes_per_second": 10});
        node.ok("POST", "/quotas", &quota);
        eventually("the large message is read", || {
            let page = node.ok("GET", first, &Value::Null);
            page["messages"].as_array()?.iter().any(|one| one["id"] == "m").then_some(())
        });
        for path in reads {
            assert!(assert_over(&get(&node.address, path), "consume_bytes_per_second") > 300);
        }
        node.ok("GET", "/topics/free/messages?offset=0", &Value::Null);
        node.ok("DELETE", "/quotas/q", &Value::Null);
    }
}

#[test]
fn message_rate_shortens_reads_and_slows_streams() {
    let node = OpenNode::start();
    node.ok("POST", "/subscribe", &json!({"id": "s", "topics": ["t"], "ack_wait": "10m"}));
    node.ok("POST", "/publish/batch", &batch("t", 1_000));
    node.ok("POST", "/quotas", &json!({"name": "q", "consume_messages_per_second": 7}));
    let page = node.ok("GET", "/topics/t/messages?offset=0&max=100", &Value::Null);
    assert_eq!(page["next_offset"], 7);

    node.ok("PUT", "/quotas/q", &json!({"consume_messages_per_second": 10}));
    let began = Instant::now();
    let stream = Stream::of(&node, "s", None);
    let received = stream.wait_for(20).len() as f64;
    assert!(received <= 10.0 + 10.0 * began.elapsed().as_secs_f64(), "{received}");
    node.ok("DELETE", "/quotas/q", &Value::Null);
    let offsets = stream.wait_for(1_000).into_iter().map(|(_, event)| event["offset"].as_u64());
    assert!(offsets.eq((0..1_000).map(Some)), "the stream skips and repeats nothing");
}
