//! Archived data is evicted from disk only once every node that may read it can find it in the
//! object store.

use crate::failover::wait_until_healthy;
use crate::http::{get, request};
use crate::nodes::{Nodes, boot_number};
use crate::process::{Node, SPRAWLCTL, command, eventually, run};
use crate::tiering::{
    TOPIC, archive_flags, assert_all_readable, create_store_dir, publish, tier_count,
};

const MESSAGES: usize = 500;

/// Lists the files under a directory, recursively.
pub(crate) fn files(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let inside = std::fs::read_dir(folder)
        .expect("create temp dir")
        .map(|file| file.expect("a directory entry").path());
    inside.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn single_node_switches_object_store_only_when_adopted() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let elsewhere = tempfile::tempdir().expect("create temp dir");
    let stores = [create_store_dir(folder.path()), create_store_dir(elsewhere.path())];
    let data = folder.path().join("data");
    let disk = |node: &Node| tier_count(&get(&node.address, "/store").json(), "disk");
    let wait_for_eviction = |node: &Node| {
        eventually("all messages are evicted", || (disk(node) == 0).then_some(()));
    };
    let node = Node::start_with(&data, &archive_flags(&stores[0]));
    publish(&node.address, 0..MESSAGES);
    wait_for_eviction(&node);
    node.kill();
    let node = Node::start_with(&data, &archive_flags(&stores[1]));
    publish(&node.address, MESSAGES..2 * MESSAGES);
    eventually("the store mismatch is reported", || {
        let view = get(&node.address, "/store").json()["archive"].to_string();
        view.contains("another object store").then_some(())
    });
    assert_eq!(disk(&node), MESSAGES as u64);
    node.kill();
    let node = Node::start_with(&data, &archive_flags(&stores[0]));
    wait_for_eviction(&node);
    assert_all_readable(&node.address, 2 * MESSAGES);
    // Empty the object store, and have the node adopt it.
    publish(&node.address, 2 * MESSAGES..2 * MESSAGES + 1);
    node.kill();
    std::fs::remove_dir_all(&stores[0]).expect("the directory exists");
    std::fs::create_dir(&stores[0]).expect("recreate the directory");
    let node = Node::start_with(&data, &archive_flags(&stores[0]));
    publish(&node.address, 2 * MESSAGES + 1..3 * MESSAGES);
    let adopted = run(command(SPRAWLCTL).args(["-n", &node.address, "archive", "adopt"]));
    assert!(adopted.status.success(), "{adopted:?}");
    wait_for_eviction(&node);
    let path = format!("/topics/{TOPIC}/messages?offset={}", 2 * MESSAGES + 1);
    assert_eq!(get(&node.address, &path).status, 200);
}

#[test]
fn missing_object_is_uploaded_again_before_eviction() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = create_store_dir(folder.path());
    let data = folder.path().join("data");
    let flags = archive_flags(&store);
    let node = Node::start_with(&data, &flags);
    let pinned = format!(r#"{{"topic":"{TOPIC}","tier":"disk"}}"#);
    let free = pinned.replace(r#""disk""#, "null");
    assert_eq!(request(&node.address, "PUT", &format!("/topics/{TOPIC}"), "{}").status, 200);
    assert_eq!(request(&node.address, "POST", "/store/tiers", &pinned).status, 200);
    publish(&node.address, 0..MESSAGES);
    eventually("all messages are archived", || {
        let view = get(&node.address, "/store").json();
        (tier_count(&view, "cloud") == MESSAGES as u64).then_some(())
    });
    remove_segments(&store);
    assert_eq!(request(&node.address, "POST", "/store/tiers", &free).status, 200);
    eventually("all messages are evicted", || {
        let view = get(&node.address, "/store").json();
        (tier_count(&view, "disk") == 0).then_some(())
    });
    assert_all_readable(&node.address, MESSAGES);
    // With no copy left, reads fail and the health check reports the loss.
    node.kill();
    remove_segments(&store);
    let node = Node::start_with(&data, &flags);
    eventually("a read that fails", || {
        let reply = get(&node.address, &format!("/topics/{TOPIC}/messages?offset=0"));
        (reply.status == 503 && reply.json()["detail"].to_string().contains("the object"))
            .then_some(())
    });
    let health = get(&node.address, "/health").json()["findings"].to_string();
    assert!(health.contains("missing or corrupt"), "{health}");
    assert!(health.contains(r#""code":"archive_objects_unreadable""#), "{health}");
}

/// Removes the segment objects.
fn remove_segments(store: &str) {
    let is_log = |path: &std::path::PathBuf| path.iter().any(|part| part == "log");
    let logs: Vec<_> = files(store.as_ref()).into_iter().filter(is_log).collect();
    assert!(!logs.is_empty(), "{:?}", files(store.as_ref()));
    logs.iter().for_each(|path| std::fs::remove_file(path).expect("remove the object"));
}

mod multi_node {
    use super::*;

    #[test]
    fn nothing_is_evicted_while_a_node_uses_another_object_store() {
        let mut nodes = Nodes::new(3);
        let elsewhere = tempfile::tempdir().expect("create temp dir");
        let stores = [create_store_dir(nodes.folder.path()), create_store_dir(elsewhere.path())];
        for at in 0..3 {
            nodes.start_with(at, &archive_flags(&stores[0]));
        }
        wait_until_healthy(&nodes);
        let kept =
            |nodes: &Nodes, at| tier_count(&get(&nodes.node(at).address, "/store").json(), "disk");
        let wait_for_eviction = |nodes: &Nodes| {
            eventually("all messages are evicted", || {
                nodes.live().all(|at| kept(nodes, at) == 0).then_some(())
            });
        };
        publish(&nodes.node(0).address, 0..MESSAGES);
        wait_for_eviction(&nodes);
        nodes.kill(2);
        nodes.start_with(2, &archive_flags(&stores[1]));
        let name = nodes.name(2);
        nodes.wait_for("the node's second boot", |view| boot_number(view, &name) == 2);
        wait_until_healthy(&nodes);
        publish(&nodes.node(0).address, MESSAGES..2 * MESSAGES);
        eventually("the leader reports the store mismatch", || {
            let view = |at| get(&nodes.node(at).address, "/store").json()["archive"].to_string();
            // The message depends on whether the node with the wrong store is the leader.
            let names_mismatch = |text: String| {
                text.contains("has a different object store")
                    || text.contains("another object store")
            };
            nodes.live().any(|at| names_mismatch(view(at))).then_some(())
        });
        // Followers learn the latest commit offset slightly later.
        eventually("all new messages are on every disk", || {
            nodes.live().all(|at| kept(&nodes, at) == MESSAGES as u64).then_some(())
        });
        // Anything uploaded to the wrong store is uploaded again to the right one.
        nodes.kill(2);
        nodes.start_with(2, &archive_flags(&stores[0]));
        wait_for_eviction(&nodes);
        drop(elsewhere);
        for at in 0..3 {
            assert_all_readable(&nodes.node(at).address, 2 * MESSAGES);
        }
    }
}
