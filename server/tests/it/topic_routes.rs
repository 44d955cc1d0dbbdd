//! `GET /topics/{topic}/routes` predicts where a publish is stored. The prediction follows the
//! specification, without the server's hashes.

use std::collections::BTreeSet;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::http::{expect_ok, get, request};
use crate::process::eventually;
use crate::sprawlctl_admin::start;

const ROUTES: &str = "/topics/t/routes";

fn slot(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("a hash has 32 bytes"))
}

/// Kafka's hash of a key.
fn murmur2(key: &str) -> u32 {
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ key.len() as u32;
    for chunk in key.as_bytes().chunks(4) {
        let word = chunk.iter().rev().fold(0_u32, |word, byte| (word << 8) | u32::from(*byte));
        hash = if chunk.len() == 4 {
            let word = word.wrapping_mul(MULTIPLIER);
            hash.wrapping_mul(MULTIPLIER) ^ (word ^ (word >> 24)).wrapping_mul(MULTIPLIER)
        } else {
            (hash ^ word).wrapping_mul(MULTIPLIER)
        };
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}

#[track_caller]
fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn predicted_partition(routes: &Value, message: &Value) -> u64 {
    let hashed = ["key", "producer", "id"].into_iter().find_map(|field| message[field].as_str());
    let slot = slot(hashed.expect("the message has an id"));
    if routes["routing"] == "modulo" {
        let of_key = message["key"].as_str().map(|key| u64::from(murmur2(key) & 0x7fff_ffff));
        return of_key.unwrap_or(slot) % list(&routes["leaders"]).len() as u64;
    }
    let start = |range: &Value| {
        u64::from_str_radix(range["start"].as_str().expect("text"), 16).expect("hex digits")
    };
    let range = list(&routes["ranges"]).iter().rfind(|range| start(range) <= slot);
    range.expect("the first range starts at 0")["partition"].as_u64().expect("a number")
}

/// Publishes messages that are routed by a key, a producer or an id, and asserts that each reaches
/// its predicted partition. Each call needs a higher `round`.
#[track_caller]
fn assert_predicts(at: &str, routes: &Value, round: u64) {
    let message = |number: usize| {
        let mut message = json!({"topic": "t", "id": format!("{round}-{number}"), "payload": "x"});
        // A quarter of the messages has both a key and a producer, and a quarter has neither.
        if number % 4 < 2 {
            message["key"] = json!(format!("{}{number}", "é".repeat(number % 5)));
        }
        if number % 2 == 1 {
            message["producer"] = json!(format!("producer-{number}"));
            message["sequence"] = json!(round);
        }
        message
    };
    let messages = Value::from_iter((0..200).map(message));
    let results = eventually("a stored batch", || {
        let reply = request(at, "POST", "/publish/batch", &messages.to_string());
        (reply.status == 200).then(|| reply.json())
    });
    let mut reached = BTreeSet::new();
    for (message, result) in list(&messages).iter().zip(list(&results)) {
        let partition = predicted_partition(routes, message);
        assert_eq!(result["partition"], partition, "{message} with {routes}");
        reached.insert(partition);
    }
    assert_eq!(reached.len(), list(&routes["leaders"]).len(), "{routes}");
}

#[test]
fn routes_predict_the_partitions_of_a_modulo_topic() {
    let (_folder, node) = start();
    let at = &node.address;
    assert_eq!(get(at, ROUTES).status, 404);
    expect_ok(&request(at, "PUT", "/topics/t", r#"{"partitions":5,"routing":"modulo"}"#));
    let routes = expect_ok(&get(at, ROUTES));
    assert_eq!((&routes["routing"], &routes["ranges"]), (&json!("modulo"), &json!([])));
    assert_eq!(routes["leaders"], json!(vec![&routes["node"]; 5]));
    assert_predicts(at, &routes, 1);
}

#[test]
fn routes_predict_the_partitions_of_a_range_topic_before_and_after_a_split() {
    let (_folder, node) = start();
    let at = &node.address;
    expect_ok(&request(at, "PUT", "/topics/t", r#"{"partitions":3,"routing":"range"}"#));
    let routes = expect_ok(&get(at, ROUTES));
    assert_eq!(routes["routing"], "range");
    assert_eq!(routes["ranges"][0], json!({"start": "0000000000000000", "partition": 0}));
    assert_predicts(at, &routes, 1);

    // The new partition gets a range between two others.
    expect_ok(&request(at, "POST", "/topics/t/partitions/0/split", ""));
    let routes = eventually("the routes after the split", || {
        Some(expect_ok(&get(at, ROUTES))).filter(|routes| list(&routes["ranges"]).len() == 4)
    });
    assert_predicts(at, &routes, 2);
}

mod multi_node {
    use super::*;
    use crate::failover::start_cluster;

    #[test]
    fn every_node_names_itself_and_the_current_leaders() {
        let mut nodes = start_cluster(3);
        let settings = r#"{"partitions":6,"routing":"range"}"#;
        expect_ok(&request(&nodes.node(0).address, "PUT", "/topics/t", settings));

        // Returns the routes once they name the leaders that serve with this many replicas.
        let settled_routes = |at: &str, in_sync: usize| {
            eventually("routes that name the serving leaders", || {
                let routes = get(at, ROUTES).json();
                let topic = get(at, "/topics/t").json();
                let partitions = topic["partitions"].as_array()?;
                let is_settled =
                    |one: &Value| one["serving"] == true && list(&one["in_sync"]).len() == in_sync;
                let leaders = Value::from_iter(partitions.iter().map(|one| one["leader"].clone()));
                let is_current = partitions.iter().all(is_settled) && routes["leaders"] == leaders;
                is_current.then_some(routes)
            })
        };
        for (round, at) in (1..).zip(nodes.live()) {
            let address = &nodes.node(at).address;
            let routes = settled_routes(address, 3);
            assert_eq!(nodes.index_of(&routes["node"]), at);
            assert_predicts(address, &routes, round);
        }

        let gone = nodes.index_of(&settled_routes(&nodes.node(0).address, 3)["leaders"][0]);
        nodes.kill(gone);
        let survivor = &nodes.node((gone + 1) % 3).address;
        let routes = settled_routes(survivor, 2);
        assert!(list(&routes["leaders"]).iter().all(|leader| nodes.index_of(leader) != gone));
        assert_predicts(survivor, &routes, 4);
    }
}
