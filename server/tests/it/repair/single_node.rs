//! A node without peers rebuilds its index, and gives data up only when told to.

use tempfile::TempDir;

use super::*;
use crate::corruption::assert_startup_fails;
use crate::health::{finding, wait_for_finding};
use crate::process::Node;

const LOST: usize = 10;

/// Returns the data directory of a node that stored the messages, and the address that it had.
fn filled(end: fn(Node)) -> (TempDir, PathBuf, String) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start_with(&data, &FLAGS);
    let address = node.address.clone();
    publish(&address, 0..MESSAGES);
    end(node);
    (folder, data, address)
}

#[track_caller]
fn assert_fails((code, error): (i32, Value), text: &str) {
    assert!(code == 1 && error.to_string().contains(text), "exit code {code}: {error}");
}

#[test]
fn entry_without_a_copy_is_unavailable_alone_until_its_loss_is_accepted() {
    // After a kill, no checkpoint covers the entry.
    for end in [Node::stop_drained as fn(Node), Node::kill] {
        let (_folder, data, _) = filled(end);
        flip(&data, LOST);
        let node = Node::start_with(&data, &FLAGS);
        let at = &node.address;
        assert_eq!(store(at, &["scrub"]).0, 1);
        let found = wait_for_finding(at, "partitions_damaged", "t/0 (no copy is left");
        let (code, report) = store(at, &["damage"]);
        let loss = &report["replicas"][0]["lost"][0];
        assert_eq!(json!([code, loss["first_offset"], loss["messages"]]), json!([1, LOST, 1]));
        let entries = loss["entries"].as_str().expect("the name of the entries");
        let named = format!("entries {entries}: offsets {LOST})");
        assert!(found["detail"].to_string().contains(&named), "{found}");
        assert_eq!(found["status"], "critical");

        let dry_run = store(at, &["salvage", "t", "--entries", entries, "--dry-run"]);
        assert_eq!(dry_run, (0, loss.clone()));
        assert_fails(store(at, &["salvage", "t", "--entries", "1-99"]), "not the lost entries");
        publish(at, [MESSAGES]);
        assert_serves(at, 0..LOST);
        assert_serves(at, LOST + 1..=MESSAGES);
        let problem = get(at, &format!("/topics/t/messages?offset={LOST}")).json();
        assert_eq!(problem["type"], "urn:sprawl:problem:damaged", "{problem}");

        assert_eq!(store(at, &["salvage", "t", "--entries", entries]), dry_run);
        let assert_salvaged = |at: &str| {
            assert_serves(at, (0..=MESSAGES).filter(|number| *number != LOST));
            assert_eq!((assert_healed(at), finding(at, "partitions_damaged")), (0, None));
        };
        assert_salvaged(at);
        node.kill();
        assert_salvaged(&Node::start_with(&data, &FLAGS).address);
    }
}

#[test]
fn cached_entry_is_repaired_from_memory() {
    let (_folder, data, _) = filled(Node::kill);
    let node = Node::start_with(&data, &FLAGS);
    publish(&node.address, [MESSAGES]);
    flip(&data, MESSAGES);
    assert_eq!(store(&node.address, &["scrub"]).0, 0);
    assert_eq!(assert_healed(&node.address), 1);
    node.kill();
    assert_serves(&Node::start_with(&data, &FLAGS).address, 0..=MESSAGES);
}

#[test]
fn deleted_index_is_rebuilt_from_its_copy() {
    let (_folder, data, _) = filled(Node::stop_drained);
    let index = data.join("db");
    let segments = data.join("db/segments");
    let delete_index = || {
        for path in files(&index).iter().filter(|path| !path.starts_with(&segments)) {
            fs::remove_file(path).expect("delete the file");
        }
    };
    // The second rebuild uses the copy of the first, and also replays the log.
    for next in [MESSAGES, MESSAGES + 1] {
        delete_index();
        let node = Node::start_with(&data, &FLAGS);
        publish(&node.address, [next]);
        assert_serves(&node.address, 0..=next);
        assert_eq!(assert_healed(&node.address), 0);
        node.kill();
    }
    delete_index();
    fs::remove_file(data.join("db.copy")).expect("delete the copy");
    let error = assert_startup_fails(&data, "neither an index nor its copy");
    assert!(error.contains("the index has no intact copy"), "{error}");
}

#[test]
fn lost_synced_writes_need_a_salvage_that_names_their_number() {
    let (_folder, data, address) = filled(Node::kill);
    lose_writes_from(&data, LOST);
    let salvage = |flags: &[&str]| {
        let command = ["salvage", "--data-dir", data.to_str().expect("the path is UTF-8")];
        store(&address, &[&command[..], flags].concat())
    };
    let (code, plan) = salvage(&["--dry-run"]);
    assert!(code == 0 && plan["applied"] == false, "{plan}");
    assert!(plan["lost_writes"].as_u64() >= Some((MESSAGES - LOST) as u64), "{plan}");
    let count = plan["lost_writes"].to_string();
    let advice = format!("--accept-lost-writes {count}");
    assert_fails(salvage(&[]), &advice);
    assert_fails(salvage(&["--accept-lost-writes", "1"]), &advice);
    let error = assert_startup_fails(&data, "lost writes");
    assert!(error.contains("sprawlctl store salvage"), "{error}");

    let (code, report) = salvage(&["--accept-lost-writes", &count]);
    assert!(code == 0 && report["applied"] == true, "{report}");
    assert_eq!(salvage(&[]), (0, json!({"problem": null})));
    let node = Node::start_with(&data, &FLAGS);
    publish(&node.address, [LOST]);
    assert_serves(&node.address, 0..=LOST);
    assert_eq!(assert_healed(&node.address), 0);
}
