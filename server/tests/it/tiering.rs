//! Tiered storage: old messages move to the object store and are evicted from disk, transparently
//! to readers.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

use crate::failover::wait_until_healthy;
use crate::http::{Connection, get, read_all, request};
use crate::nodes::{Nodes, all_healthy, has_voters};
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, env_count, eventually, run};

pub(crate) const TOPIC: &str = "history";
/// The number of messages, published in batches of 100 with about `BYTES` each.
/// `SPRAWL_TEST_MESSAGES` overrides it in cluster tests.
const MESSAGES: usize = 4_000;
const BYTES: usize = 2_000;

/// Flags for small segments that are uploaded and evicted quickly.
pub(crate) const FAST_TIERING: [&str; 6] =
    ["--segment-size", "256KiB", "--segment-age", "1s", "--disk-to-cloud-age", "1s"];

/// Creates the object store directory, which must exist before a node starts.
pub(crate) fn create_store_dir(folder: &Path) -> String {
    let path = folder.join("objects");
    std::fs::create_dir(&path).expect("create the directory");
    path.into_os_string().into_string().expect("UTF-8")
}

/// Returns the flags that make a node archive quickly to a directory.
pub(crate) fn archive_flags(store: &str) -> Vec<&str> {
    [&["--storage-type", "folder", "--archive-folder", store], &FAST_TIERING[..]].concat()
}

fn payload(number: usize) -> String {
    let text = format!("{number}: the quick brown fox jumps over the lazy dog; ");
    text.repeat(BYTES / text.len())
}

pub(crate) fn publish(address: &str, numbers: std::ops::Range<usize>) {
    let mut connection: Option<Connection> = None;
    for first in numbers.clone().step_by(100) {
        let batch: Vec<Value> = (first..numbers.end.min(first + 100))
            .map(|at| json!({"topic": TOPIC, "id": format!("m{at}"), "payload": payload(at)}))
            .collect();
        let body = Value::from(batch).to_string();
        eventually("a batch that is stored", || {
            if connection.is_none() {
                connection = Connection::open(address).ok();
            }
            let Ok(reply) = connection.as_mut()?.send("POST", "/publish/batch", body.as_bytes())
            else {
                connection = None;
                return None;
            };
            let outcomes = reply.json();
            outcomes.as_array()?.iter().all(|one| one["stored"] == "yes").then_some(())
        });
    }
}

pub(crate) fn tier_count(view: &Value, tier: &str) -> u64 {
    view[tier]["message_count"].as_u64().expect("a number")
}

/// Returns a message's number, after checking its payload.
#[track_caller]
fn number(message: &Value) -> usize {
    let id = message["id"].as_str().expect("an id").trim_start_matches('m');
    let number = id.parse().expect("a number");
    assert_eq!(message["payload"], payload(number), "message {number}");
    number
}

/// Asserts that every published message is read exactly once, unaltered.
#[track_caller]
pub(crate) fn assert_all_readable(address: &str, published: usize) -> Vec<Value> {
    let messages = read_all(address, TOPIC);
    let mut numbers: Vec<usize> = messages.iter().map(number).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..published), "{} of {published}", messages.len());
    messages
}

/// Asserts that a sample of the messages can be looked up by timestamp.
#[track_caller]
fn assert_found_by_time(address: &str, messages: &[Value]) {
    for message in messages.iter().step_by(messages.len().div_ceil(50)) {
        let time = message["timestamp"].as_str();
        let path = format!("/topics/{TOPIC}/messages?max=1&at={}", time.expect("a time"));
        let found = get(address, &path).json();
        let first = messages.iter().find(|one| one["timestamp"].as_str() >= time);
        assert_eq!(
            found["messages"][0],
            *first.expect("at least the message itself matches"),
            "{path}"
        );
    }
}

/// Asserts that a subscription receives every message, pulling from each node in turn.
#[track_caller]
fn assert_all_delivered(nodes: &Nodes, published: usize) {
    let body = json!({"topics": [TOPIC], "id": "all", "from": "earliest"}).to_string();
    assert_eq!(request(&nodes.node(0).address, "POST", "/subscribe", &body).status, 200);
    let mut received = BTreeSet::new();
    let mut turns = (0..nodes.nodes.len()).cycle();
    eventually("all messages are delivered", || {
        let address = &nodes.node(turns.next()?).address;
        let page = get(address, "/subscriptions/all/messages?max=1000&wait=1s").json();
        let messages = page["messages"].as_array()?;
        received.extend(messages.iter().map(number));
        let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
        let body = json!({ "tokens": tokens }).to_string();
        request(address, "POST", "/subscriptions/all/ack", &body);
        (received.len() == published).then_some(())
    });
}

/// Runs three archiving nodes and kills the partition leader three times. Then reads everything by
/// offset, by time and through a subscription.
#[track_caller]
pub(crate) fn check_archiving_across_kills(flags: &[&str]) {
    let published = env_count("SPRAWL_TEST_MESSAGES", MESSAGES);
    let mut nodes = Nodes::new(3);
    let flags = [flags, &["--memory-max-size", "1MiB"]].concat();
    let seeds = nodes.seeds.clone();
    nodes.start_together(&[0, 1, 2], &[&["--seeds", &seeds], &flags[..]].concat());
    wait_until_healthy(&nodes);
    let part = |number: usize| published * number / 4..published * (number + 1) / 4;
    publish(&nodes.node(0).address, part(0));
    for number in 1..4 {
        let topic = get(&nodes.node(0).address, &format!("/topics/{TOPIC}")).json();
        let leader = nodes.index_of(&topic["partitions"][0]["leader"]);
        nodes.kill(leader);
        publish(&nodes.node((leader + 1) % 3).address, part(number));
        nodes.start_with(leader, &flags);
        wait_until_healthy(&nodes);
    }
    let kept = eventually("all messages are archived and most are evicted", || {
        let view: Vec<Value> =
            nodes.live().map(|at| get(&nodes.node(at).address, "/store").json()).collect();
        let cloud: u64 = view.iter().map(|one| tier_count(one, "cloud")).sum();
        let disks: Vec<u64> = view.iter().map(|one| tier_count(one, "disk")).collect();
        let is_done = cloud >= published as u64 && disks.iter().all(|disk| *disk < 200);
        is_done.then_some(disks)
    });
    println!("of {published} messages the disks keep {kept:?}");
    for at in 0..3 {
        let address = &nodes.node(at).address;
        assert_found_by_time(address, &assert_all_readable(address, published));
    }
    assert_all_delivered(&nodes, published);
}

#[test]
fn object_store_outage_is_reported_and_uploads_catch_up() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = create_store_dir(folder.path());
    let flags = archive_flags(&store);
    let node = Node::start_with(&folder.path().join("data"), &flags);
    // Imitate an unmounted archive disk.
    let moved_store = folder.path().join("moved_store");
    std::fs::rename(&store, &moved_store).expect("the directory exists");
    publish(&node.address, 0..500);
    let view = eventually("an archive problem is reported", || {
        let view = get(&node.address, "/store").json();
        (view["archive"]["problems"] != json!([])).then_some(view)
    });
    assert_eq!((tier_count(&view, "cloud"), tier_count(&view, "disk")), (0, 500), "{view}");
    assert_all_readable(&node.address, 500);
    let mut again = command(SPRAWL);
    again.args(["--http-port", "0", "--data-dir"]).arg(folder.path().join("other")).args(&flags);
    let text = run(&mut again);
    assert!(String::from_utf8_lossy(&text.stderr).contains("is its disk mounted?"), "{text:?}");
    std::fs::rename(&moved_store, &store).expect("move the directory back");
    eventually("all messages are archived", || {
        let view = get(&node.address, "/store").json();
        (tier_count(&view, "cloud") == 500 && tier_count(&view, "disk") == 0).then_some(())
    });
    assert_eq!(get(&node.address, &format!("/topics/{TOPIC}")).json()["storage_tier"], "cloud");
    assert_all_readable(&node.address, 500);
}

#[test]
fn compacted_topic_keeps_the_newest_value_of_each_key() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = create_store_dir(folder.path());
    let flags = archive_flags(&store);
    let node = Node::start_with(&folder.path().join("data"), &flags);
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    let path = format!("/topics/{TOPIC}");
    let reply = connection.send("PUT", &path, br#"{"compaction":true}"#).expect("get a response");
    assert_eq!((reply.status, &reply.json()["compaction"]), (200, &json!(true)));
    // A thousand updates to ten keys, the last of which is a tombstone.
    for round in 0..100 {
        let value = |key: usize| {
            let payload = if key == 9 && round == 99 { String::new() } else { payload(round) };
            let id = format!("{round}-{key}");
            json!({"topic": TOPIC, "id": id, "key": format!("k{key}"), "payload": payload})
        };
        let body = Value::from((0..10).map(value).collect::<Vec<_>>()).to_string();
        let reply = connection.send("POST", "/publish/batch", body.as_bytes());
        assert_eq!(reply.expect("get a response").status, 200);
    }
    // The newest messages are not compacted until more accumulate.
    let left = eventually("a topic that is compacted", || {
        let view = get(&node.address, &path).json();
        let left = read_all(&node.address, TOPIC);
        (left.len() < 200 && view["message_count"] == left.len()).then_some(left)
    });
    let ids: Vec<&str> = left.iter().filter_map(|message| message["id"].as_str()).collect();
    let is_left = |key: &usize| ids.contains(&format!("99-{key}").as_str());
    assert_eq!((0..9).filter(is_left).count(), 9, "{ids:?}");
    eventually("an archive that verifies", || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_sprawlctl"));
        let output = run(command.args(["-n", &node.address, "archive", "verify"]));
        output.status.success().then_some(())
    });
}

#[test]
fn lost_cluster_is_restored_from_the_object_store() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = create_store_dir(folder.path());
    let flags = archive_flags(&store);
    check_restore(folder.path(), &flags);
}

/// Returns the number of messages that the object store alone could restore: those covered by the
/// newest uploaded state, which lags the segments. `None` until a state is uploaded.
pub(crate) fn restorable(address: &str) -> Option<u64> {
    let archives = get(address, "/store/archives").json();
    let own = archives["archives"].as_array()?.iter().find(|one| one["is_own"] == true)?;
    let body = json!({"cluster_id": own["cluster_id"], "topic": TOPIC}).to_string();
    request(address, "POST", "/store/archives/check", &body).json()["messages"].as_u64()
}

/// Archives on one node, loses that node with its disk, and restores everything on another.
#[track_caller]
pub(crate) fn check_restore(folder: &Path, flags: &[&str]) {
    let node = Node::start_with(&folder.join("data"), flags);
    publish(&node.address, 0..MESSAGES);
    let subscribe = |node: &Node, id: &str, topic: &str| {
        let body = json!({"topics": [topic], "id": id, "from": "earliest"}).to_string();
        assert_eq!(request(&node.address, "POST", "/subscribe", &body).status, 200);
    };
    subscribe(&node, "other", TOPIC);
    subscribe(&node, "reader", TOPIC);
    eventually("all messages and the metadata are archived", || {
        let archives = get(&node.address, "/store/archives").json();
        let known = &archives["archives"][0]["subscriptions"];
        let is_known = *known == json!(["other", "reader"]);
        (is_known && restorable(&node.address) == Some(MESSAGES as u64)).then_some(())
    });
    node.kill();
    let node = Node::start_with(&folder.join("other"), flags);
    let sprawlctl = |words: &[&str], code| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_sprawlctl"));
        let output = run(command.args(["-n", &node.address, "--output", "json"]).args(words));
        assert_eq!(output.status.code(), Some(code), "{words:?}: {output:?}");
        let line = String::from_utf8(output.stdout).expect("valid text");
        serde_json::from_str::<Value>(line.trim()).expect("one JSON value")
    };
    let checked = sprawlctl(&["restore", "--check", TOPIC], 0);
    assert_eq!(checked["messages"], MESSAGES, "{checked}");
    subscribe(&node, "other", "elsewhere");
    let restored = sprawlctl(&["restore", TOPIC], 1);
    assert_eq!((&restored["message_count"], &restored["lost"]), (&json!(MESSAGES), &json!(0)));
    assert_eq!(restored["subscriptions"], json!(["reader"]));
    assert_eq!(restored["names_taken"], json!(["other"]));
    eventually("a topic that serves", || {
        let view = get(&node.address, &format!("/topics/{TOPIC}")).json();
        (view["message_count"] == MESSAGES).then_some(())
    });
    assert_all_readable(&node.address, MESSAGES);
    // The log continues at its old end, and the restored subscription starts from the beginning.
    publish(&node.address, MESSAGES..MESSAGES + 100);
    assert_all_readable(&node.address, MESSAGES + 100);
    let pulled = get(&node.address, "/subscriptions/reader/messages?max=1").json();
    assert_eq!(pulled["messages"][0]["offset"], 0, "{pulled}");
    let again = get(&node.address, "/store/archives").json();
    let archives = again["archives"].as_array().expect("a list");
    let lost =
        archives.iter().find(|one| one["is_own"] == false).expect("the lost cluster's archive");
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    let path = "/store/archives/restore";
    for (topic, status) in [(TOPIC, 200), ("unknown", 404)] {
        // Repeating the restore succeeds without recreating the topic.
        let body = json!({"cluster_id": lost["cluster_id"], "topic": topic}).to_string();
        let reply = connection.send("POST", path, body.as_bytes()).expect("get a response");
        assert_eq!(reply.status, status, "{topic}: {}", reply.json());
    }
    assert_all_readable(&node.address, MESSAGES + 100);
}

mod multi_node {
    use super::*;

    #[test]
    fn cluster_archives_across_kills_and_reads_from_both_tiers() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let store = create_store_dir(folder.path());
        let flags = archive_flags(&store);
        check_archiving_across_kills(&flags);
    }

    #[test]
    fn lost_partition_is_restored_from_the_object_store() {
        let mut nodes = Nodes::new(3);
        let store = create_store_dir(nodes.folder.path());
        let flags = [&archive_flags(&store)[..], &["--compress-peers"]].concat();
        let seeds = nodes.seeds.clone();
        nodes.start_together(&[0, 1, 2], &[&["--seeds", &seeds], &flags[..]].concat());
        nodes.wait_for("three voters", |view| all_healthy(view, 3) && has_voters(view, 3));
        nodes.wait_for_voter_change(3);
        let path = format!("/topics/{TOPIC}");
        let created = request(&nodes.node(0).address, "PUT", &path, r#"{"replication":1}"#);
        assert_eq!(created.status, 200, "{}", created.json());
        publish(&nodes.node(0).address, 0..500);
        let view = get(&nodes.node(0).address, &path).json();
        let holder = nodes.index_of(&view["partitions"][0]["leader"]);
        let others: Vec<usize> = (0..3).filter(|at| *at != holder).collect();
        for at in &others {
            // A node without a replica reports the leader's values.
            let view = get(&nodes.node(*at).address, &path).json();
            assert_eq!(
                (&view["message_count"], &view["partitions"][0]["serving"]),
                (&json!(500), &json!(true))
            );
        }
        eventually("all messages are archived", || {
            (restorable(&nodes.node(holder).address) == Some(500)).then_some(())
        });
        // A new disk may take over the node's name only after an operator declares the old disk
        // lost.
        nodes.kill(holder);
        std::fs::remove_dir_all(nodes.data(holder)).expect("remove the data directory");
        nodes.start_with(holder, &flags);
        let refused = nodes.nodes[holder].take().expect("the node is running");
        let log = nodes.folder.path().join(format!("{holder}.log"));
        assert_eq!(refused.wait_for_exit().code(), Some(1));
        let text = std::fs::read_to_string(log).expect("read the node's log");
        assert!(text.contains("only the disk of"), "{text}");
        let address = nodes.node(others[0]).address.clone();
        let name = nodes.name(holder);
        let gone = ["-n", &address, "cluster", "decommission", "--at-once", &name];
        assert!(run(command(SPRAWLCTL).args(gone)).status.success());
        nodes.wait_for("the node is removed", |view| all_healthy(view, 2));
        nodes.start_with(holder, &flags);
        let sprawlctl = |words: &[&str]| {
            let mut command = command(SPRAWLCTL);
            let output = run(command.args(["-n", &address, "--output", "json"]).args(words));
            (output.status.success(), String::from_utf8(output.stdout).expect("valid text"))
        };
        eventually("a topic that is lost", || {
            let archives = get(&address, "/store/archives").json();
            (archives["archives"][0]["lost"] == json!([TOPIC])).then_some(())
        });
        let (done, text) = sprawlctl(&["restore", "--lost"]);
        let restored: Value = serde_json::from_str(text.trim()).expect("one JSON value");
        assert!(done && restored["message_count"] == 500 && restored["lost"] == 0, "{restored}");
        eventually("a topic that serves", || {
            (get(&address, &path).json()["message_count"] == 500).then_some(())
        });
        assert_all_readable(&address, 500);
        publish(&address, 500..600);
        assert_all_readable(&address, 600);
        assert_eq!(
            sprawlctl(&["restore", "--lost"]),
            (true, String::new()),
            "no partition is still lost"
        );
    }
}
