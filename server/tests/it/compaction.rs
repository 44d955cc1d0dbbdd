//! A compacted topic on a single node without an object store shrinks on disk, and keeps each key's
//! newest value.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::{Value, json};

use crate::disk_full::random_payload;
use crate::http::{get, read_all, request};
use crate::process::{Node, eventually};

/// A small disk limit gives small segment files.
const FLAGS: [&str; 2] = ["--disk-max-size", "128MiB"];
const KEYS: usize = 16;
/// The number of values per key.
const VERSIONS: usize = 40;
const VALUE_BYTES: usize = 64 << 10;

/// The allocated size of the index and the segment files.
fn database_bytes(data: &Path) -> u64 {
    let list = |name: &str| std::fs::read_dir(data.join(name)).expect("list the database");
    let files = list("db").chain(list("db/segments"));
    // A file may be deleted after it is listed.
    files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

/// Appends a new value for each key, and returns the messages. They have no ids, because the dedup
/// window would keep their entries on disk for two minutes.
fn append_version(address: &str, version: usize) -> Vec<Value> {
    let payloads = random_payload(version as u64);
    let message = |key: usize| {
        let payload = &payloads[key * VALUE_BYTES..][..VALUE_BYTES];
        json!({"key": format!("k{key}"), "payload": payload})
    };
    let messages: Vec<Value> = (0..KEYS).map(message).collect();
    for half in messages.chunks(KEYS / 2) {
        let body = json!({"messages": half}).to_string();
        let reply = request(address, "POST", "/topics/table/partitions/0/append", &body);
        assert_eq!(reply.status, 200, "{}", reply.json());
    }
    messages
}

/// Checks that the topic holds exactly the messages of this version, at their original offsets.
#[track_caller]
fn assert_holds(address: &str, version: usize, expected: &[Value]) {
    let found = read_all(address, "table");
    assert_eq!(found.len(), KEYS);
    for (offset, (found, expected)) in (version * KEYS..).zip(found.iter().zip(expected)) {
        assert_eq!((&found["offset"], &found["key"]), (&json!(offset), &expected["key"]));
        assert!(found["payload"] == expected["payload"], "the payload at {offset} differs");
    }
}

#[test]
fn compacted_topic_shrinks_on_disk_and_keeps_the_newest_values() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start_with(&data, &FLAGS);
    let address = &node.address;
    let created = request(address, "PUT", "/topics/table", r#"{"retention":null}"#);
    assert!(created.status < 300, "{}", created.json());
    let mut newest = Vec::new();
    (0..VERSIONS).for_each(|version| newest = append_version(address, version));
    let written = (VERSIONS * KEYS * VALUE_BYTES) as u64;
    let before = database_bytes(&data);
    assert!(before > written * 3 / 4, "{before} bytes on disk for {written} written");

    // The node compacts the topic, and then reclaims the space, without being asked to.
    let enabled = request(address, "PATCH", "/topics/table", r#"{"compaction":true}"#);
    assert_eq!(enabled.status, 200, "{}", enabled.json());
    eventually("a smaller data directory", || (database_bytes(&data) < before / 2).then_some(()));
    assert_holds(address, VERSIONS - 1, &newest);
    assert_eq!(get(address, "/store").json()["disk"]["message_count"], KEYS);
    let metrics = String::from_utf8_lossy(&get(address, "/metrics").body).into_owned();
    assert!(metrics.contains("sprawl_local_compactions_total 1"), "{metrics}");

    node.kill();
    let node = Node::start_with(&data, &FLAGS);
    let address = &node.address;
    assert_holds(address, VERSIONS - 1, &newest);

    let newest = append_version(address, VERSIONS);
    let started = request(address, "POST", "/store/compact", "").json();
    let store = eventually("the requested compaction", || {
        let store = get(address, "/store").json();
        (store["compaction"]["completed"] == started["request"]).then_some(store)
    });
    assert_eq!(store["disk"]["message_count"], KEYS, "{store}");
    assert_holds(address, VERSIONS, &newest);
    assert!(database_bytes(&data) < before / 2);
}
