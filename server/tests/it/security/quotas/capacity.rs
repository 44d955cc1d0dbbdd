//! The limits on topics, stored bytes and connections.

use serde_json::{Value, json};

use super::{OpenNode, assert_over, message};
use crate::http::{Connection, get};
use crate::process::eventually;

#[test]
fn topic_limit_covers_every_way_to_create_one() {
    let node = OpenNode::start();
    for name in ["a", "a-b.c", "a.1", "ab.c"] {
        node.ok("PUT", &format!("/topics/{name}"), &json!({}));
    }
    node.ok("POST", "/consumer-groups", &json!({"id": "g", "topics": ["a.1"]}));
    let quota = json!({"name": "q", "topics": ["a.*", "a.>"], "max_topics": 2});
    assert_eq!(node.ok("POST", "/quotas", &quota)["usage"]["topics"], 1);
    // Neither a request that needs two topics nor one that fails keeps the last place.
    let both = json!({"topics": ["a.8", "a.9"]});
    assert_over(&node.send("POST", "/subscribe", &both), "max_topics");
    assert_eq!(node.send("POST", "/subscribe", &json!({"id": "g", "topics": ["a.7"]})).status, 409);
    let messages = json!([message("a.3"), message("a.2"), message("a.3")]);
    let results = node.send("POST", "/publish/batch", &messages).json();
    let stored = [0, 1, 2].map(|at| results[at]["stored"].as_str());
    assert_eq!(stored, ["yes", "no", "yes"].map(Some), "{results}");
    for (method, path, body) in [
        ("PUT", "/topics/a.4", json!({})),
        ("POST", "/publish", message("a.4")),
        ("POST", "/subscribe", json!({"topics": ["a.4"]})),
        ("POST", "/subscribe", json!({"group": "h", "topics": ["a.4"]})),
        ("POST", "/consumer-groups", json!({"id": "h", "topics": ["a.4"]})),
        ("PUT", "/consumer-groups/g", json!({"topics": ["a.4"]})),
    ] {
        assert_eq!(assert_over(&node.send(method, path, &body), "waiting does not help"), 60);
    }
    assert_eq!(get(&node.address, "/topics").json()["count"], 5);
    node.ok("PUT", "/topics/a.1", &json!({"retention": "1h"}));
    node.ok("POST", "/subscribe", &json!({"topics": ["a.>", "a.1", "b"]}));
    node.ok("DELETE", "/topics/a.3", &Value::Null);
    assert_eq!(node.publish("a.4").status, 200);
}

#[test]
fn concurrent_creations_do_not_exceed_the_topic_limit() {
    let node = &OpenNode::start();
    node.ok("POST", "/quotas", &json!({"name": "q", "max_topics": 3}));
    let create = |number: usize| match number % 2 {
        0 => node.publish(&format!("t{number}")).status,
        _ => node.send("PUT", &format!("/topics/t{number}"), &json!({})).status,
    };
    let mut statuses: Vec<u16> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..16).map(|number| scope.spawn(move || create(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [vec![200; 3], vec![429; 13]].concat());
    assert_eq!(get(&node.address, "/topics").json()["count"], 3);
}

#[test]
fn stored_bytes_stop_publishes_until_a_purge() {
    let node = OpenNode::start();
    node.ok("POST", "/publish", &json!({"topic": "a.1", "payload": "x".repeat(100_000)}));
    let quota = json!({"name": "q", "topics": ["a.>"], "max_stored_bytes": "100KB"});
    let usage = node.ok("POST", "/quotas", &quota)["usage"].take();
    assert!(usage["stored_bytes"].as_u64().is_some_and(|bytes| bytes >= 100_000), "{usage}");
    let rejected =
        eventually("a rejection", || Some(node.publish("a.2")).filter(|one| one.status != 200));
    assert_over(&rejected, "max_stored_bytes = 100000");
    assert_eq!(node.publish("free").status, 200);
    node.ok("GET", "/topics/a.1/messages?offset=0", &Value::Null);
    node.ok("DELETE", "/topics/a.1/messages", &Value::Null);
    eventually("a publish succeeds", || (node.publish("a.2").status == 200).then_some(()));
}

#[test]
fn connection_limit_leaves_the_quota_manageable() {
    let node = OpenNode::start();
    node.ok("POST", "/quotas", &json!({"name": "q", "max_connections": 1}));
    let mut first = Connection::open(&node.address).expect("connect to the node");
    for _ in 0..2 {
        let reply = first.send("POST", "/topics/t/messages", b"x").expect("get a response");
        assert_eq!(reply.status, 200);
    }
    let rejected = node.publish("t");
    assert_over(&rejected, "max_connections");
    assert_eq!(rejected.header("connection"), Some("close"));
    assert_eq!(rejected.json()["stored"], "no");
    assert_eq!(node.ok("GET", "/quotas/q", &Value::Null)["usage"]["connections"], 1);
    drop(first);
    eventually("the place is free", || (node.publish("t").status == 200).then_some(()));
}

#[test]
fn dead_letters_beyond_the_stored_bytes_stop_pulls_until_a_purge() {
    let node = OpenNode::start();
    let quota = json!({"name": "q", "topics": ["a.>"], "max_stored_bytes": "150KB"});
    node.ok("POST", "/quotas", &quota);
    for (id, topic) in [("first", "a.1"), ("second", "a.1"), ("other", "b"), ("dead", "_dead.>")] {
        node.ok("POST", "/subscribe", &json!({"id": id, "topics": [topic]}));
    }
    node.ok("POST", "/publish", &json!({"topic": "a.1", "payload": "x".repeat(100_000)}));
    for id in ["first", "second"] {
        let page = node.ok("GET", &format!("/subscriptions/{id}/messages?wait=30s"), &Value::Null);
        let rejection = json!({"tokens": [page["messages"][0]["ack_token"]], "dead_letter": true});
        node.ok("POST", &format!("/subscriptions/{id}/nack"), &rejection);
    }
    let pull = |id: &str| get(&node.address, &format!("/subscriptions/{id}/messages?wait=0s"));
    let refused = eventually("a rejection", || Some(pull("first")).filter(|one| one.status != 200));
    assert_over(&refused, "the dead letters of its topics");
    assert_eq!([pull("other").status, pull("dead").status, node.publish("a.1").status], [200; 3]);
    node.ok("DELETE", "/topics/_dead.a.1/messages", &Value::Null);
    eventually("a pull succeeds", || (pull("first").status == 200).then_some(()));
}
