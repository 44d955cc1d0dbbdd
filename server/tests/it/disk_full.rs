//! On a full disk, publishes are rejected, consumers continue and health is critical.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use serde_json::{Value, json};

use crate::health::finding;
use crate::http::{Connection, expect_ok, get, read_all, request};
use crate::nodes::{Nodes, all_healthy, has_voters, nodes_of};
use crate::process::{Node, eventually, run};

/// The size of the payloads that fill the disk.
const PAYLOAD_BYTES: usize = 1 << 20;
/// Enough publishes to fill any disk in these tests.
const PUBLISHES_MAX: usize = 1_000;

/// Returns a payload that compresses poorly.
pub(crate) fn random_payload(seed: u64) -> String {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut payload = Vec::with_capacity(PAYLOAD_BYTES);
    for _ in 0..PAYLOAD_BYTES / 8 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        // Eight characters from `0` to `o` at once, because tests are not optimized.
        let characters = (state & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030;
        payload.extend_from_slice(&characters.to_le_bytes());
    }
    String::from_utf8(payload).expect("the characters are ASCII")
}

/// Publishes until the node rejects a message. Returns the number of acknowledged messages.
fn fill(address: &str) -> usize {
    let mut connection = Connection::open(address).expect("connect to the node");
    for number in 0..PUBLISHES_MAX {
        let payload = random_payload(number as u64);
        let body = json!({"topic": "t", "id": format!("m-{number}"), "payload": payload});
        let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
        let reply = reply.expect("get a response");
        if reply.status == 200 {
            continue;
        }
        let problem = reply.json();
        // The publish that hits the full disk may time out with an unknown outcome. Later ones are
        // rejected.
        if reply.status == 504 {
            assert_eq!(problem["stored"], "unknown", "{problem}");
        }
        let refused = eventually("a rejected publish", || {
            let body = json!({"topic": "t", "id": format!("late-{number}"), "payload": payload});
            let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
            Some(reply.expect("get a response")).filter(|reply| reply.status == 503)
        });
        let problem = refused.json();
        assert_eq!(problem["type"], "urn:sprawl:problem:disk-full", "{problem}");
        assert_eq!((&problem["stored"], &problem["id"].is_string()), (&json!("no"), &true));
        assert!(refused.header("retry-after").is_some(), "{}", refused.head);
        return number;
    }
    panic!("{PUBLISHES_MAX} messages of {PAYLOAD_BYTES} bytes did not fill the disk");
}

fn assert_critical_but_readable(address: &str, acked: usize) {
    let health = get(address, "/health");
    let report = health.json();
    assert_eq!((health.status, &report["status"]), (503, &json!("critical")), "{report}");
    assert_eq!(report["findings"][0]["subject"], "disk", "{report}");
    assert_eq!(report["findings"][0]["code"], "disk_full", "{report}");
    let found = read_all(address, "t");
    assert!(found.len() >= acked, "{acked} acknowledged, {} found", found.len());
    for (number, message) in found.iter().take(acked).enumerate() {
        assert_eq!(message["id"], format!("m-{number}"));
    }
}

/// Asserts that deleting the topic frees space without a restart.
fn assert_topic_deletion_frees_space(address: &str) {
    let began = Instant::now();
    let deleted = eventually("a topic that is deleted", || {
        let status = request(address, "DELETE", "/topics/t", "").status;
        matches!(status, 200 | 204 | 404).then_some(status)
    });
    assert_ne!(deleted, 404, "the topic existed");
    eventually("an accepted publish", || {
        let body = r#"{"topic":"u","id":"after","payload":"there is room"}"#;
        (request(address, "POST", "/publish", body).status == 200).then_some(())
    });
    eventually("health", || (get(address, "/health").status == 200).then_some(()));
    println!("space was freed {:?} after the topic was deleted", began.elapsed());
}

/// Asserts that a new group works on a full disk, and that the operator can make room.
fn assert_remedies_work(at: &str) {
    let send = |method: &str, path: &str, body: Value| {
        expect_ok(&request(at, method, path, &body.to_string()))
    };
    let join = json!({"group": "g", "topics": ["t"], "from": "earliest"});
    let member = send("POST", "/subscribe", join);
    let member = format!("/subscriptions/{}", member["id"].as_str().expect("a member id"));
    let message = eventually("a message", || {
        expect_ok(&get(at, &format!("{member}/messages?max=1&wait=1s")))["messages"].get(0).cloned()
    });
    assert_eq!(message["id"], "m-0");
    let acked = send("POST", &format!("{member}/ack"), json!({"tokens": [message["ack_token"]]}));
    assert_eq!(acked["acked"], 1);
    send("POST", "/offsets", json!({"topic": "t", "group_id": "g", "partition": 0, "offset": 5}));
    assert_eq!(expect_ok(&get(at, "/offsets/t/g"))["partitions"][0]["offset"], 5);
    assert_eq!(send("PATCH", "/topics/t", json!({"retention": "1h"}))["retention"], 3_600.0);
    let created = request(at, "PUT", "/topics/new", "{}").json();
    assert_eq!(created["type"], "urn:sprawl:problem:disk-full", "{created}");

    expect_ok(&request(at, "DELETE", "/topics/t/messages", ""));
    eventually("free space", || finding(at, "disk_full").is_none().then_some(()));
    let publish = |id| send("POST", "/publish", json!({"topic": "t", "id": id, "payload": ""}));
    assert_eq!(publish("m-9")["offset"], 9, "the space is free before the ids expire");
    publish("after");
    assert_eq!(read_all(at, "t")[0]["id"], "after");
}

#[test]
fn disk_limit_blocks_neither_consumers_nor_a_purge() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--disk-max-size", "64MiB"]);
    fill(&node.address);
    assert_remedies_work(&node.address);
}

#[test]
fn disk_limit_rejects_publishes_but_allows_reads() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start_with(&data, &["--disk-max-size", "64MiB"]);
    let acked = fill(&node.address);
    assert!(acked > 10, "only {acked} messages fit");
    assert_critical_but_readable(&node.address, acked);
    assert_eq!(node.stop().code(), Some(0));
    let node = Node::start(&data);
    assert_eq!(get(&node.address, "/health").status, 200, "there is free space without the limit");
    assert!(read_all(&node.address, "t").len() >= acked);
    assert_eq!(node.stop().code(), Some(0));
    let node = Node::start_with(&data, &["--disk-max-size", "64MiB"]);
    assert_topic_deletion_frees_space(&node.address);
}

#[test]
fn space_is_reclaimed_automatically_before_the_disk_is_full() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(folder.path(), &["--disk-max-size", "256MiB"]);
    for number in 0..64 {
        let body = json!({"topic": "t", "payload": random_payload(number)}).to_string();
        assert_eq!(request(&node.address, "POST", "/publish", &body).status, 200);
    }
    let used = || get(&node.address, "/store").json()["disk"]["used_bytes"].as_u64();
    eventually("disk usage rises", || used().filter(|used| *used > 60 << 20));
    assert_eq!(request(&node.address, "DELETE", "/topics/t", "").status, 200);
    eventually("disk usage falls", || used().filter(|used| *used < 32 << 20));
}

/// Needs the right to mount a tmpfs.
mod interop {
    use super::*;

    /// A small tmpfs, unmounted on drop.
    struct Tmpfs(PathBuf);

    impl Tmpfs {
        fn mount(at: &Path, megabytes: u32) -> Self {
            std::fs::create_dir_all(at).expect("create temp dir");
            let size = format!("size={megabytes}m");
            let output =
                run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at));
            assert!(output.status.success(), "cannot mount a tmpfs: {output:?}");
            Self(at.to_owned())
        }

        fn grow(&self, megabytes: u32) {
            let size = format!("remount,size={megabytes}m");
            let grown = Command::new("mount").args(["-o", &size]).arg(&self.0).status();
            assert!(grown.expect("mount runs").success());
        }
    }

    impl Drop for Tmpfs {
        fn drop(&mut self) {
            // Unmount lazily: a node left by a failed test may still be exiting.
            let _ = Command::new("umount").arg("-l").arg(&self.0).status();
        }
    }

    #[test]
    fn full_disk_rejects_publishes_until_space_is_added() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let disk = Tmpfs::mount(&folder.path().join("disk"), 100);
        let node = Node::start(&disk.0.join("data"));
        let acked = fill(&node.address);
        assert!(acked > 10, "only {acked} messages fit");
        assert_critical_but_readable(&node.address, acked);
        disk.grow(400);
        let body = r#"{"topic":"t","id":"after","payload":"there is room"}"#;
        eventually("an accepted publish", || {
            let mut connection = Connection::open(&node.address).ok()?;
            let reply = connection.send("POST", "/publish", body.as_bytes()).ok()?;
            (reply.status == 200).then_some(())
        });
        eventually("health", || (get(&node.address, "/health").status == 200).then_some(()));
        let found = read_all(&node.address, "t");
        assert_eq!(found.last().map(|message| &message["id"]), Some(&json!("after")));
        drop(node);
    }

    #[test]
    fn full_file_system_blocks_neither_consumers_nor_a_purge() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let disk = Tmpfs::mount(&folder.path().join("disk"), 100);
        let node = Node::start(&disk.0.join("data"));
        fill(&node.address);
        assert_remedies_work(&node.address);
    }

    #[test]
    fn remedies_work_after_another_program_has_taken_the_reserve() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let disk = Tmpfs::mount(&folder.path().join("disk"), 200);
        let node = Node::start(&disk.0.join("data"));
        fill(&node.address);
        std::fs::write(disk.0.join("other"), vec![1; 64 << 20]).expect_err("no space is left");
        assert_remedies_work(&node.address);
    }

    #[test]
    fn deletion_overtakes_writes_blocked_by_a_full_disk() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let disk = Tmpfs::mount(&folder.path().join("disk"), 100);
        let node = Node::start(&disk.0.join("data"));
        fill(&node.address);
        assert_topic_deletion_frees_space(&node.address);
        drop(node);
    }

    mod multi_node {
        use super::*;

        #[test]
        fn remedies_work_through_the_one_full_node_of_three() {
            let mut nodes = Nodes::new(3);
            let _disk = Tmpfs::mount(&nodes.data(0), 100);
            (0..3).for_each(|at| nodes.start_with(at, &[]));
            nodes
                .wait_for("three voters", |status| all_healthy(status, 3) && has_voters(status, 3));
            let full = &nodes.node(0).address;
            let other = &nodes.node(1).address;
            let publish = |number: usize| {
                let id = format!("m-{number}");
                let payload = random_payload(number as u64);
                let body = json!({"topic": "t", "id": id, "payload": payload}).to_string();
                let is_accepted = || request(other, "POST", "/publish", &body).status == 200;
                eventually("an accepted publish", || is_accepted().then_some(()));
            };
            // The other two nodes go on far beyond the first one's capacity.
            (0..110).for_each(publish);
            assert!(finding(full, "disk_full").is_some());
            assert_remedies_work(full);
        }
    }
}

mod multi_node {
    use super::*;

    #[test]
    fn node_with_a_full_disk_gives_up_leadership() {
        let mut nodes = Nodes::new(3);
        nodes.start_with(0, &["--disk-max-size", "64MiB"]);
        nodes.start_with(1, &[]);
        nodes.start_with(2, &[]);
        nodes.wait_for("a cluster in which all nodes are voters", |status| {
            all_healthy(status, 3) && has_voters(status, 3)
        });
        let publish = |number: usize, payload: &str| {
            let topic = format!("t{}", number % 6);
            let body = json!({"topic": topic, "id": format!("m-{number}"), "payload": payload});
            request(&nodes.node(1).address, "POST", "/publish", &body.to_string()).status
        };
        let full = (0..PUBLISHES_MAX).find(|&number| {
            publish(number, &random_payload(number as u64));
            get(&nodes.node(0).address, "/health").status == 503
        });
        let full = full.expect("the 64 MiB disk fills up");
        let began = Instant::now();
        let name = nodes.name(0);
        nodes.wait_for("the full node leads no partition", |status| {
            let of_name = nodes_of(status).iter().find(|node| node["node_id"] == name.as_str());
            of_name.is_some_and(|node| node["leads"] == 0)
        });
        println!("leadership moved away in {:?}, after {full} messages", began.elapsed());
        for number in full + 1..full + 13 {
            let is_accepted = || (publish(number, "there is room elsewhere") == 200).then_some(());
            eventually("an accepted publish", is_accepted);
        }
    }
}
