//! A node with a corrupt write-ahead log reports it and does not start.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::http::Connection;
use crate::process::{Node, SPRAWL, command, run};

/// The number of messages in the log before it is corrupted.
const MESSAGES: usize = 400;

/// Publishes and kills the node, so that the messages are only in the write-ahead log. Returns the
/// path of that log.
fn write_and_kill(data: &Path) -> PathBuf {
    let node = Node::start(data);
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    for number in 0..MESSAGES {
        let payload = format!("{number}:").repeat(50);
        let body = json!({"topic": "t", "id": format!("m-{number}"), "payload": payload});
        let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
        assert_eq!(reply.expect("get a response").status, 200);
    }
    node.kill();
    let files = fs::read_dir(data.join("db")).expect("a database").map(|file| {
        let path = file.expect("an entry").path();
        let bytes = fs::read(&path).expect("a file");
        (path, bytes)
    });
    let last = format!("m-{}", MESSAGES - 1).into_bytes();
    let mut holds = files.filter(|(path, bytes)| {
        let log = path.extension().is_some_and(|extension| extension == "log");
        log && bytes.windows(last.len()).any(|part| part == last)
    });
    holds.next().expect("a log that holds the last message").0
}

/// Returns the byte position of a message in a log.
fn position_of(log: &[u8], number: usize) -> usize {
    let id = format!("m-{number}").into_bytes();
    log.windows(id.len()).position(|part| part == id).expect("the message is there")
}

/// Asserts that a node on a corrupt directory exits with a one-line error.
#[track_caller]
fn assert_startup_fails(data: &Path, what: &str) {
    let output = run(command(SPRAWL).args(["--http-port", "0", "--data-dir"]).arg(data));
    let stderr = String::from_utf8(output.stderr).expect("valid text");
    assert_eq!(output.status.code(), Some(1), "{what}: {stderr}");
    let last = stderr.trim_end().lines().last().unwrap_or_default();
    assert!(last.starts_with("sprawl: ") && last.contains("is corrupt"), "{what}: {stderr}");
    assert!(output.stdout.is_empty(), "{what}: the node must not have started serving");
}

#[test]
fn flipped_byte_in_the_wal_fails_startup() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let log = write_and_kill(&data);
    let intact = fs::read(&log).expect("a file");
    let mut flipped = intact.clone();
    let at = position_of(&intact, MESSAGES / 2);
    flipped[at] ^= 1;
    fs::write(&log, &flipped).expect("write the file");
    assert_startup_fails(&data, "a flipped byte");
    assert_startup_fails(&data, "a flipped byte, again");
    fs::write(&log, &intact).expect("write the file");
    let node = Node::start(&data);
    assert_eq!(crate::http::read_all(&node.address, "t").len(), MESSAGES, "nothing was changed");
}

#[test]
fn wal_truncated_below_the_sync_marker_fails_startup() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let log = write_and_kill(&data);
    let intact = fs::read(&log).expect("a file");
    fs::write(&log, &intact[..position_of(&intact, MESSAGES / 2)]).expect("write the file");
    assert_startup_fails(&data, "a truncated log");
}
