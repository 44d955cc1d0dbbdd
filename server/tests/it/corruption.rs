//! A single node reports a corrupt log file. It does not start if it has lost synced writes.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Buf as _;
use serde_json::json;

use crate::http::{Connection, get, read_all, request};
use crate::process::{Node, SPRAWL, command, eventually, run};

/// The number of messages in the log before it is corrupted.
const MESSAGES: usize = 400;

/// Publishes and kills the node, so that the stored index does not cover the messages. Returns the
/// path of the log file that holds them.
fn write_and_kill(data: &Path) -> PathBuf {
    let node = Node::start(data);
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    for number in 0..MESSAGES {
        let payload = format!("{number}:").repeat(50);
        let body = json!({"topic": "t", "id": format!("m-{number}"), "payload": payload});
        let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
        assert_eq!(reply.expect("get a response").status, 200);
    }
    let other = r#"{"topic":"other","payload":"kept"}"#;
    assert_eq!(request(&node.address, "POST", "/publish", other).status, 200);
    node.kill();
    let files = fs::read_dir(data.join("db/segments")).expect("a database").map(|file| {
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

/// Returns the byte position of the frame that holds a message.
fn frame_of(log: &[u8], number: usize) -> usize {
    let message = position_of(log, number);
    let mut start = 0;
    loop {
        // The header has 32 bytes. The sizes of the operations and the entries start at byte 8.
        let mut sizes = &log[start + 8..];
        let end = start + 32 + sizes.get_u64_le() as usize + sizes.get_u64_le() as usize;
        if end > message {
            return start;
        }
        start = end;
    }
}

/// Asserts that a node on a corrupt directory exits with a one-line error, and returns that.
#[track_caller]
pub(crate) fn assert_startup_fails(data: &Path, what: &str) -> String {
    let output = run(command(SPRAWL).args(["--http-port", "0", "--data-dir"]).arg(data));
    let stderr = String::from_utf8(output.stderr).expect("valid text");
    assert_eq!(output.status.code(), Some(1), "{what}: {stderr}");
    let last = stderr.trim_end().lines().last().unwrap_or_default();
    assert!(last.starts_with("sprawl: ") && last.contains("is corrupt"), "{what}: {stderr}");
    assert!(output.stdout.is_empty(), "{what}: the node must not have started serving");
    last.to_owned()
}

#[test]
fn flipped_byte_in_a_frame_header_fails_startup() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let log = write_and_kill(&data);
    let intact = fs::read(&log).expect("a file");
    let mut flipped = intact.clone();
    flipped[frame_of(&intact, MESSAGES / 2)] ^= 0xff;
    fs::write(&log, &flipped).expect("write the file");
    assert_startup_fails(&data, "a flipped byte");
    assert_startup_fails(&data, "a flipped byte, again");
    fs::write(&log, &intact).expect("write the file");
    let node = Node::start(&data);
    assert_eq!(read_all(&node.address, "t").len(), MESSAGES, "nothing was changed");
}

#[test]
fn single_flipped_bits_in_frame_headers_and_operations_are_corrected() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let log = write_and_kill(&data);
    let intact = fs::read(&log).expect("a file");
    let mut flipped = intact.clone();
    for (number, byte) in (1..).zip([0, 8, 15, 17, 25, 30, 32, 37]) {
        flipped[frame_of(&intact, number) + byte] ^= 1 << (byte % 7);
    }
    fs::write(&log, &flipped).expect("write the file");
    assert_eq!(read_all(&Node::start(&data).address, "t").len(), MESSAGES);
}

#[test]
fn flipped_byte_in_an_entry_is_never_served_and_spares_other_topics() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let log = write_and_kill(&data);
    let mut bytes = fs::read(&log).expect("a file");
    let at = position_of(&bytes, MESSAGES / 2);
    bytes[at] ^= 1;
    fs::write(&log, &bytes).expect("write the file");
    let mut start = command(SPRAWL);
    start.args(["--http-port", "0", "--data-dir"]).arg(&data);
    let node = Node::launch(start, data.with_extension("log"));
    let read = |path: &str| {
        eventually(path, || Some(get(&node.address, path)).filter(|reply| reply.status != 503))
    };
    let problem = read(&format!("/topics/t/messages?offset={}", MESSAGES / 2)).json();
    assert_eq!(problem["type"], "urn:sprawl:problem:damaged", "{problem}");
    assert_eq!(read("/topics/other/messages?offset=0").json()["messages"][0]["payload"], "kept");
}

#[test]
fn log_file_truncated_below_the_sync_marker_fails_startup() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let log = write_and_kill(&data);
    let intact = fs::read(&log).expect("a file");
    fs::write(&log, &intact[..position_of(&intact, MESSAGES / 2)]).expect("write the file");
    assert_startup_fails(&data, "a truncated log");
}
