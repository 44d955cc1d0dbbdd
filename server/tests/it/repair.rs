//! Damaged files heal from any intact copy, and a loss needs the operator's consent. This file has
//! the helpers that fill and damage topic `t`.

mod multi_node;
mod single_node;

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::archive_verification::files;
use crate::http::{get, request};
use crate::process::{eventually, run};
use crate::sprawlctl::{ctl, stderr_of};

/// A small disk limit gives segment files of 1 MiB. Only the tests start the scrubber.
const FLAGS: [&str; 4] = ["--disk-max-size", "128MiB", "--scrub-rate", "0"];
const MESSAGES: usize = 30;

fn id(number: usize) -> String {
    format!("message-{number:03}")
}

/// Sends a request until the node accepts it.
#[track_caller]
fn send(at: &str, method: &str, path: &str, body: &str) -> Value {
    eventually(path, || {
        let reply = request(at, method, path, body);
        assert!([200, 503, 504].contains(&reply.status), "{path}: {}", reply.json());
        (reply.status == 200).then(|| reply.json())
    })
}

/// Publishes each message in a write of its own.
#[track_caller]
fn publish(at: &str, numbers: impl IntoIterator<Item = usize>) {
    for number in numbers {
        let body = json!({"topic": "t", "id": id(number), "payload": number.to_string()});
        send(at, "POST", "/publish", &body.to_string());
    }
}

/// Asserts that a reader who starts at the first of these messages gets exactly them next.
#[track_caller]
fn assert_serves(at: &str, numbers: impl IntoIterator<Item = usize>) {
    let expected = numbers.into_iter().map(|it| json!([it, id(it), it.to_string()]));
    let expected = Vec::from_iter(expected);
    let mut found = Vec::new();
    let mut next = expected[0][0].clone();
    eventually("all messages", || {
        let page = send(at, "GET", &format!("/topics/t/messages?offset={next}&max=100"), "");
        let messages = page["messages"].as_array().expect("messages").iter();
        found.extend(messages.map(|it| json!([it["offset"], it["id"], it["payload"]])));
        next = page["next_offset"].clone();
        (found.len() >= expected.len()).then_some(())
    });
    assert_eq!(found, expected);
}

/// Waits until a node's segment files hold a message, and returns the places of its copies.
#[track_caller]
fn places(data: &Path, number: usize) -> Vec<(PathBuf, u64)> {
    let id = id(number);
    eventually(&format!("{id} in {}", data.display()), || {
        let mut found = Vec::new();
        for path in files(&data.join("db/segments")) {
            // A file may be deleted after it is listed.
            let bytes = fs::read(&path).unwrap_or_default();
            let starts = (0..).zip(bytes.windows(id.len())).filter(|(_, it)| *it == id.as_bytes());
            found.extend(starts.map(|(start, _)| (path.clone(), start)));
        }
        (!found.is_empty()).then_some(found)
    })
}

fn open(path: &Path) -> File {
    File::options().write(true).open(path).expect("a segment file")
}

/// Flips a bit of a message's id, so that `places` finds only a repaired copy.
#[track_caller]
fn flip(data: &Path, number: usize) {
    for (path, start) in places(data, number) {
        open(&path).write_all_at(&[b'm' ^ 1], start).expect("write the file");
    }
}

/// Cuts a killed node's log off within a message. Its stored index does not cover that write yet.
#[track_caller]
fn lose_writes_from(data: &Path, number: usize) {
    let (path, start) = &places(data, number)[0];
    open(path).set_len(*start).expect("truncate the file");
}

/// Runs `sprawlctl store`. Returns its exit code, and its report or else its error.
#[track_caller]
fn store(at: &str, arguments: &[&str]) -> (i32, Value) {
    let output = run(ctl(at).args(["--output", "json", "store"]).args(arguments));
    let report =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| stderr_of(&output).into());
    (output.status.code().expect("an exit code"), report)
}

/// Waits until a node knows of no damage, and asserts that a pass of the scrubber finds no more.
/// Returns the number of entries that it has repaired.
#[track_caller]
fn assert_healed(at: &str) -> u64 {
    let before = eventually("no known damage", || {
        Some(get(at, "/store/damage").json()).filter(|report| report["replicas"] == json!([]))
    });
    let (code, after) = store(at, &["scrub"]);
    assert_eq!((code, &after["repaired_entries"]), (0, &before["repaired_entries"]), "{after}");
    after["repaired_entries"].as_u64().expect("a number")
}
