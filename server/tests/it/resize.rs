//! Growth, splits and merges that are requested over HTTP.

use serde_json::{Value, json};

use crate::bad_input::assert_problem;
use crate::http::{expect_ok, get, request};
use crate::process::{Node, eventually};
use crate::sprawlctl_admin::start;

/// The number of keys that the messages are spread over.
const KEYS: usize = 50;

#[track_caller]
fn send(at: &str, method: &str, path: &str, body: &str) -> Value {
    expect_ok(&request(at, method, path, body))
}

#[track_caller]
fn describe(at: &str) -> Value {
    expect_ok(&get(at, "/topics/t"))
}

/// Returns the key ranges in order of their hashes. Checks that each hash is in exactly one.
#[track_caller]
fn key_ranges(topic: &Value) -> Vec<(u64, u64)> {
    let hash = |text: &Value| u64::from_str_radix(text.as_str()?, 16).ok();
    let partitions = topic["partitions"].as_array().expect("partitions").iter();
    let ranges = partitions.map(|one| &one["key_range"]);
    let mut ranges: Vec<_> =
        ranges.filter_map(|range| hash(&range["first"]).zip(hash(&range["last"]))).collect();
    ranges.sort_unstable();
    assert_eq!((ranges[0].0, ranges[ranges.len() - 1].1), (0, u64::MAX), "{topic}");
    assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 == pair[1].0), "{topic}");
    ranges
}

/// Waits until topic `t` has no pending move and satisfies `condition`.
#[track_caller]
fn settled(at: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        Some(get(at, "/topics/t").json()).filter(|t| t["moves"] == json!([]) && condition(t))
    })
}

#[track_caller]
pub(crate) fn metric(at: &str, name: &str) -> u64 {
    let text = String::from_utf8(get(at, "/metrics").body).expect("valid text");
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no metric {name}"))
}

#[test]
fn keys_stay_in_order_and_deduplicated_through_growth_splits_and_merges() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "PUT", "/topics/t", r#"{"routing":"range"}"#);
    send(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#);
    let publish = |round: usize| {
        let message = |key| {
            let id = format!("{key}-{round}");
            let key = format!("k{key}");
            json!({"topic": "t", "id": id, "key": key, "payload": round.to_string()})
        };
        send(at, "POST", "/publish/batch", &Value::from_iter((0..KEYS).map(message)).to_string())
    };
    let steps = [
        ("POST", "/topics/t/partitions/0/split", "", 2, 2),
        ("POST", "/topics/t/partitions/1/merge", "", 2, 1),
        ("POST", "/topics/t/partitions/0/split", "{}", 2, 2),
        ("PATCH", "/topics/t", r#"{"partitions":5,"retention":"1h"}"#, 5, 5),
    ];
    for (round, (method, path, body, partitions, ranges)) in steps.into_iter().enumerate() {
        let first = publish(round);
        assert_eq!(send(at, method, path, body)["partitions"], partitions, "{path}");
        assert_eq!(key_ranges(&settled(at, "the moves end", |_| true)).len(), ranges, "{path}");
        let again = publish(round);
        for key in 0..KEYS {
            let position = |all: &Value| json!([all[key]["partition"], all[key]["offset"]]);
            assert_eq!(again[key]["duplicate"], true, "{path}: {}", again[key]);
            assert_eq!(position(&again), position(&first), "{path}");
        }
    }
    publish(steps.len());
    assert_eq!(describe(at)["config"]["retention"], 3_600.0);
    let counters = ["partition_splits", "partition_merges", "topic_growths"];
    assert_eq!(counters.map(|name| metric(at, &format!("sprawl_{name}_total"))), [2, 1, 1]);

    let mut next = [0; KEYS];
    eventually("all messages", || {
        let page = expect_ok(&get(at, "/subscriptions/s/messages?max=1000&wait=1s"));
        for message in page["messages"].as_array().expect("messages") {
            let key: usize =
                message["key"].as_str().expect("a key")[1..].parse().expect("a number");
            assert_eq!(message["payload"], next[key].to_string(), "{message}");
            next[key] += 1;
            let ack = json!({"tokens": [message["ack_token"]]}).to_string();
            send(at, "POST", "/subscriptions/s/ack", &ack);
        }
        (next == [steps.len() + 1; KEYS]).then_some(())
    });
}

#[test]
fn rejected_changes_give_the_reason_and_change_nothing() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "PUT", "/topics/t", r#"{"partitions":4,"routing":"range"}"#);
    send(at, "POST", "/topics/t/partitions/3/merge", "");
    send(at, "PUT", "/topics/one", r#"{"routing":"range"}"#);
    send(at, "PUT", "/topics/kafka", r#"{"partitions":2,"routing":"modulo"}"#);
    let before = settled(at, "the merge ends", |_| true);
    for (path, body, status, detail) in [
        ("t/partitions/4/split", "", 404, "partition"),
        ("t/partitions/x/split", "", 400, "partition: "),
        ("t/partitions/0/split", r#"{"into":1}"#, 400, "field 'into'"),
        ("t/partitions/3/split", "", 409, "no key range"),
        ("t/partitions/0/merge", r#"{"into":2}"#, 409, "not adjacent"),
        ("t/partitions/0/merge", r#"{"into":0}"#, 409, "not adjacent"),
        ("t/partitions/2/merge", r#"{"into":3}"#, 409, "no key range"),
        ("t/partitions/0/merge", r#"{"into":-1}"#, 400, "into: "),
        ("one/partitions/0/merge", "", 409, "has all keys"),
        ("kafka/partitions/0/split", "", 409, "modulo"),
    ] {
        assert_problem(
            &request(at, "POST", &format!("/topics/{path}"), body),
            status,
            detail,
            path,
        );
    }
    for (body, status, detail) in [
        (r#"{"partitions":3,"ttl":60}"#, 409, "cannot be lowered"),
        (r#"{"partitions":8,"ttl":"1ms"}"#, 422, "ttl: "),
        (r#"{"partitions":8,"replication":1,"min_in_sync":2}"#, 422, "min_in_sync"),
        (r#"{"partitions":8,"dead_letter_topic":"t"}"#, 422, "dead_letter_topic: "),
        (r#"{"partitions":8,"routing":"modulo"}"#, 409, "routing is fixed"),
        (r#"{"partitions":8,"auto_split":{"sustain":0}}"#, 422, "auto_split.sustain: "),
    ] {
        for method in ["PUT", "PATCH"] {
            assert_problem(&request(at, method, "/topics/t", body), status, detail, body);
        }
    }
    let after = describe(at);
    assert_eq!((&after["config"], key_ranges(&after)), (&before["config"], key_ranges(&before)));
    let both = request(at, "PUT", "/topics/new", r#"{"routing":"modulo","auto_split":true}"#);
    assert_problem(&both, 409, "modulo", "a new topic");
    assert_eq!(get(at, "/topics/new").status, 404);
}

#[test]
fn compacted_topic_grows_only_with_modulo_routing() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "PUT", "/topics/ranged", r#"{"routing":"range"}"#);
    for body in
        [r#"{"compaction":true,"partitions":2}"#, r#"{"compaction":true,"auto_split":true}"#]
    {
        assert_problem(&request(at, "PATCH", "/topics/ranged", body), 409, "compacted", body);
    }
    send(at, "PUT", "/topics/t", r#"{"compaction":true,"routing":"modulo"}"#);
    send(at, "PUT", "/topics/t", r#"{"compaction":true,"partitions":3}"#);
    let topic = settled(at, "the growth ends", |_| true);
    let shown = [&topic["routing"], &topic["moves"], &topic["partitions"][2]["key_range"]];
    assert_eq!(json!(shown), json!(["modulo", [], null]));
    assert_eq!(topic["partitions"][2]["partition"], 2);
}

#[test]
fn every_way_to_create_a_topic_gives_modulo_routing_unless_it_needs_ranges() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "PUT", "/topics/put", "{}");
    send(at, "POST", "/publish", r#"{"topic":"published","payload":"{\"n\":1}"}"#);
    send(at, "POST", "/subscribe", r#"{"id":"s","topics":["subscribed"]}"#);
    let job = r#"{"sql":"CREATE STREAM output AS SELECT n FROM published"}"#;
    assert!(request(at, "POST", "/sql", job).status < 300);
    send(at, "PUT", "/topics/splitting", r#"{"auto_split":true}"#);
    let routing = |name| expect_ok(&get(at, &format!("/topics/{name}")))["routing"].take();
    for name in ["put", "published", "subscribed", "output"] {
        assert_eq!(routing(name), "modulo", "{name}");
    }
    assert_eq!(routing("splitting"), "range");
}

#[test]
fn lower_default_retention_spares_modulo_topics_that_no_kafka_client_has_created() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "PUT", "/topics/named", r#"{"routing":"modulo"}"#);
    send(at, "PUT", "/topics/put", "{}");
    send(at, "POST", "/publish", r#"{"topic":"published","payload":"x"}"#);
    send(at, "PATCH", "/cluster/defaults", r#"{"retention":"1h"}"#);
    for name in ["named", "put", "published"] {
        let topic = expect_ok(&get(at, &format!("/topics/{name}")));
        assert_eq!(topic["config"]["retention"], 604_800.0, "{name}");
    }
}

#[test]
fn tombstone_after_growth_removes_the_old_value_and_is_delivered_once() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "PUT", "/topics/t", r#"{"partitions":2,"compaction":true}"#);
    send(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#);
    let publish = |payload: &str| {
        let message = |key| json!({"topic": "t", "key": format!("k{key}"), "payload": payload});
        send(at, "POST", "/publish/batch", &Value::from_iter((0..KEYS).map(message)).to_string())
    };
    let old = publish("old");
    send(at, "PATCH", "/topics/t", r#"{"partitions":3}"#);
    settled(at, "the growth ends", |_| true);
    let deleted = publish("");
    publish("new");

    let mut stored = vec![Vec::new(); KEYS];
    let key_of = |message: &Value| -> usize {
        message["key"].as_str().expect("a key")[1..].parse().expect("a number")
    };
    let payload_of = |message: &Value| message["payload"].as_str().unwrap_or_default().to_owned();
    for partition in 0..3 {
        let path = format!("/topics/t/messages?partition={partition}&offset=0&max=1000");
        for message in expect_ok(&get(at, &path))["messages"].as_array().expect("messages") {
            if deleted[key_of(message)]["partition"] != partition {
                assert_eq!(old[key_of(message)]["partition"], partition, "{message}");
                stored[key_of(message)].push(payload_of(message));
            }
        }
    }
    for key in (0..KEYS).filter(|key| old[*key]["partition"] != deleted[*key]["partition"]) {
        assert_eq!(stored[key], ["old", ""], "the old partition of k{key}");
    }

    let mut received = vec![Vec::new(); KEYS];
    eventually("all messages", || {
        let page = expect_ok(&get(at, "/subscriptions/s/messages?max=1000&wait=1s"));
        for message in page["messages"].as_array().expect("messages") {
            received[key_of(message)].push(payload_of(message));
            let ack = json!({"tokens": [message["ack_token"]]}).to_string();
            send(at, "POST", "/subscriptions/s/ack", &ack);
        }
        received.iter().all(|all| all.last().is_some_and(|last| last == "new")).then_some(())
    });
    assert_eq!(received, vec![["old", "", "new"]; KEYS]);
}

#[test]
fn table_of_a_job_cannot_grow() {
    let (_folder, node) = start();
    let at = &node.address;
    send(at, "POST", "/publish", r#"{"topic":"input","payload":"{\"n\":1}"}"#);
    let job = r#"{"sql":"CREATE TABLE t AS SELECT n, COUNT(*) AS total FROM input GROUP BY n"}"#;
    assert!(request(at, "POST", "/sql", job).status < 300);
    let grown = request(at, "PATCH", "/topics/t", r#"{"partitions":2}"#);
    assert_problem(&grown, 409, "a job or a source writes it", "a table");
}

#[test]
fn compaction_after_a_split_is_refused_until_the_topic_is_purged() {
    let (_folder, node) = start();
    let at = &node.address;
    let enable = r#"{"compaction":true}"#;
    send(at, "PUT", "/topics/t", r#"{"routing":"range"}"#);
    send(at, "POST", "/publish", r#"{"topic":"t","key":"k","payload":"old"}"#);
    send(at, "POST", "/topics/t/partitions/0/split", "");
    settled(at, "the split", |topic| topic["partitions"][1]["serving"] == true);
    for method in ["PATCH", "PUT"] {
        assert_problem(&request(at, method, "/topics/t", enable), 409, "have moved", method);
    }
    assert_eq!(send(at, "PATCH", "/topics/t", r#"{"retention":"1h"}"#)["compaction"], false);
    send(at, "DELETE", "/topics/t/messages", "");
    assert_eq!(send(at, "PATCH", "/topics/t", enable)["compaction"], true);
}

#[test]
fn auto_split_is_kept_until_it_is_reset() {
    let (folder, node) = start();
    let at = &node.address;
    let body = r#"{"partitions":3,"auto_split":{"split_bytes_per_second":"1MiB","sustain":"1m"}}"#;
    let expected = json!({"min_partitions": 3, "max_partitions": 64,
        "split_messages_per_second": 5_000, "split_bytes_per_second": 1 << 20,
        "sustain": 60.0, "merge_after": 600.0});
    let config = send(at, "PUT", "/topics/t", body);
    assert_eq!(config["auto_split"], expected);
    assert_eq!(send(at, "PUT", "/topics/t", &config.to_string()), config);
    assert_eq!(send(at, "PATCH", "/topics/t", r#"{"partitions":4}"#)["auto_split"], expected);
    node.kill();

    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    assert_eq!(describe(at)["auto_split"], expected);
    let defaults = send(at, "PATCH", "/topics/t", r#"{"auto_split":true}"#)["auto_split"].take();
    assert_eq!(json!([defaults["min_partitions"], defaults["sustain"]]), json!([3, 30.0]));
    assert_eq!(send(at, "PUT", "/topics/t", "{}")["auto_split"], defaults);
    let reset = send(at, "PUT", "/topics/t", r#"{"reset":["auto_split"]}"#);
    assert_eq!(json!([reset["partitions"], reset["auto_split"]]), json!([4, false]));
}
