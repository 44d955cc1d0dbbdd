//! Archived data is evicted from disk only once every node that may read it can find it in the
//! object store.

use crate::failover::whole;
use crate::http::{get, request};
use crate::nodes::{Nodes, boot};
use crate::process::{Node, SPRAWLCTL, command, eventually, run};
use crate::tiering::{TOPIC, archive_in, count, is_whole, objects, publish};

const MESSAGES: usize = 500;

/// Lists the files under a directory, recursively.
fn files(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let inside = std::fs::read_dir(folder).expect("create temp dir").map(|file| file.expect("a directory entry").path());
    inside.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn the_disks_keep_all_while_a_node_archives_elsewhere() {
    let mut nodes = Nodes::new(3);
    let elsewhere = tempfile::tempdir().expect("create temp dir");
    let stores = [objects(nodes.folder.path()), objects(elsewhere.path())];
    for at in 0..3 {
        nodes.start_with(at, &archive_in(&stores[0]));
    }
    whole(&nodes);
    let kept = |nodes: &Nodes, at| count(&get(&nodes.node(at).address, "/store").json(), "disk");
    let is_given_up = |nodes: &Nodes| {
        eventually("all messages are evicted", || {
            nodes.live().all(|at| kept(nodes, at) == 0).then_some(())
        });
    };
    publish(&nodes.node(0).address, 0..MESSAGES);
    is_given_up(&nodes);
    nodes.kill(2);
    nodes.start_with(2, &archive_in(&stores[1]));
    let name = nodes.name(2);
    nodes.settled("the node's second boot", |shown| boot(shown, &name) == 2);
    whole(&nodes);
    publish(&nodes.node(0).address, MESSAGES..2 * MESSAGES);
    eventually("the leader reports the store mismatch", || {
        let shown = |at| get(&nodes.node(at).address, "/store").json()["archive"].to_string();
        nodes.live().any(|at| shown(at).contains("another object store")).then_some(())
    });
    // Followers learn the latest commit offset slightly later.
    eventually("all new messages are on every disk", || {
        nodes.live().all(|at| kept(&nodes, at) == MESSAGES as u64).then_some(())
    });
    // Anything uploaded to the wrong store is uploaded again to the right one.
    nodes.kill(2);
    nodes.start_with(2, &archive_in(&stores[0]));
    is_given_up(&nodes);
    drop(elsewhere);
    for at in 0..3 {
        is_whole(&nodes.node(at).address, 2 * MESSAGES);
    }
}

#[test]
fn a_lone_node_archives_in_another_folder_when_it_is_told_so() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let elsewhere = tempfile::tempdir().expect("create temp dir");
    let stores = [objects(folder.path()), objects(elsewhere.path())];
    let data = folder.path().join("data");
    let disk = |node: &Node| count(&get(&node.address, "/store").json(), "disk");
    let is_given_up = |node: &Node| {
        eventually("all messages are evicted", || (disk(node) == 0).then_some(()));
    };
    let node = Node::start_with(&data, &archive_in(&stores[0]));
    publish(&node.address, 0..MESSAGES);
    is_given_up(&node);
    node.kill();
    let node = Node::start_with(&data, &archive_in(&stores[1]));
    publish(&node.address, MESSAGES..2 * MESSAGES);
    eventually("the store mismatch is reported", || {
        let shown = get(&node.address, "/store").json()["archive"].to_string();
        shown.contains("another object store").then_some(())
    });
    assert_eq!(disk(&node), MESSAGES as u64);
    node.kill();
    let node = Node::start_with(&data, &archive_in(&stores[0]));
    is_given_up(&node);
    is_whole(&node.address, 2 * MESSAGES);
    // Empty the object store, and have the node adopt it.
    publish(&node.address, 2 * MESSAGES..2 * MESSAGES + 1);
    node.kill();
    std::fs::remove_dir_all(&stores[0]).expect("the directory exists");
    std::fs::create_dir(&stores[0]).expect("recreate the directory");
    let node = Node::start_with(&data, &archive_in(&stores[0]));
    publish(&node.address, 2 * MESSAGES + 1..3 * MESSAGES);
    let adopted = run(command(SPRAWLCTL).args(["-n", &node.address, "archive", "adopt"]));
    assert!(adopted.status.success(), "{adopted:?}");
    is_given_up(&node);
    let path = format!("/topics/{TOPIC}/messages?offset={}", 2 * MESSAGES + 1);
    assert_eq!(get(&node.address, &path).status, 200);
}

#[test]
fn an_object_that_is_gone_is_made_anew_before_the_disk_gives_it_up() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = objects(folder.path());
    let (data, flags) = (folder.path().join("data"), archive_in(&store));
    let node = Node::start_with(&data, &flags);
    let pinned = format!(r#"{{"topic":"{TOPIC}","tier":"disk"}}"#);
    let free = pinned.replace(r#""disk""#, "null");
    assert_eq!(request(&node.address, "PUT", &format!("/topics/{TOPIC}"), "{}").status, 200);
    assert_eq!(request(&node.address, "POST", "/store/tiers", &pinned).status, 200);
    publish(&node.address, 0..MESSAGES);
    eventually("all messages are archived", || {
        let shown = get(&node.address, "/store").json();
        (count(&shown, "cloud") == MESSAGES as u64).then_some(())
    });
    remove_logs(&store);
    assert_eq!(request(&node.address, "POST", "/store/tiers", &free).status, 200);
    eventually("all messages are evicted", || {
        let shown = get(&node.address, "/store").json();
        (count(&shown, "disk") == 0).then_some(())
    });
    is_whole(&node.address, MESSAGES);
    // With no copy left, reads fail and the health check reports the loss.
    node.kill();
    remove_logs(&store);
    let node = Node::start_with(&data, &flags);
    eventually("a read that fails", || {
        let reply = get(&node.address, &format!("/topics/{TOPIC}/messages?offset=0"));
        (reply.status == 503 && reply.json()["detail"].to_string().contains("the object"))
            .then_some(())
    });
    let health = get(&node.address, "/health").json()["findings"].to_string();
    assert!(health.contains("gone or damaged"), "{health}");
}

/// Removes the segment objects.
fn remove_logs(store: &str) {
    let is_log = |path: &std::path::PathBuf| path.iter().any(|part| part == "log");
    let logs: Vec<_> = files(store.as_ref()).into_iter().filter(is_log).collect();
    assert!(!logs.is_empty(), "{:?}", files(store.as_ref()));
    logs.iter().for_each(|path| std::fs::remove_file(path).expect("remove the object"));
}
