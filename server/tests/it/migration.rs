//! The migration of entries from RocksDB to segment files reports its progress, and survives
//! `kill -9` at any point.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rocksdb::{DB, Options};
use serde_json::json;
use sprawl_core::ids::EntryIndex;
use sprawl_io::storage::Storage as _;
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_io::storage::segments::encode_marker;

use crate::disk_full::random_payload;
use crate::http::{Connection, read_all};
use crate::process::{Node, SPRAWL, command, run};

/// This limit gives segment files of 1 MiB, so a migration commits many times.
const FLAGS: [&str; 2] = ["--disk-max-size", "128MiB"];
const TOPICS: [&str; 2] = ["a", "b"];
/// The number of messages per topic.
const MESSAGES: usize = 128;
const PAYLOAD_BYTES: usize = 64 << 10;
/// The growth of the packed files between two kills. It is no divisor of their size, so the kills
/// hit different steps of a commit.
const STEP_BYTES: u64 = 700_000;
/// The number of migrations that must be interrupted, and the most directories to use for that.
const INTERRUPTIONS_MIN: usize = 8;
const DIRECTORIES_MAX: usize = 20;
/// The timeout of one start.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Parts of the log lines of a migration.
const BEGAN: &str = "if interrupted, this resumes at the next start";
const PROGRESS: &str = "migrating entries to segment files percent=";
const ENDED: &str = "migrated entries to segment files";

/// Returns the payload of a message, which is a part of `text`.
fn payload(text: &str, topic: usize, number: usize) -> &str {
    &text[1_000 * (topic * MESSAGES + number)..][..PAYLOAD_BYTES]
}

/// Creates a data directory whose messages are where formats 1 to 4 kept them.
fn create_old_directory(data: &Path, text: &str) {
    let node = Node::start_with(data, &FLAGS);
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    for number in 0..MESSAGES {
        for (topic, name) in TOPICS.iter().enumerate() {
            // A generated id would need a pack, which those formats did not have.
            let id = format!("m-{number}");
            let body = json!({"topic": name, "id": id, "payload": payload(text, topic, number)});
            let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
            assert_eq!(reply.expect("get a response").status, 200);
        }
    }
    drop(connection);
    assert!(node.stop().success());
    move_entries_into_rocksdb(&data.join("db"));
}

/// Reverses a migration. The identity file keeps its format, on which a migration does not depend.
fn move_entries_into_rocksdb(database: &Path) {
    let entries = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let storage = RocksStorage::open(database, &RocksOptions::default()).expect("a database");
        let mut entries = Vec::new();
        for partition in storage.partitions().await.expect("list partitions") {
            let all = storage.scan(partition, EntryIndex(0), usize::MAX).await.expect("scan");
            for (index, bytes) in all {
                entries.push(([partition.0.to_be_bytes(), index.0.to_be_bytes()].concat(), bytes));
            }
        }
        storage.close().await;
        entries
    });
    fs::remove_dir_all(database.join("segments")).expect("delete the segment files");

    let mut options = Options::default();
    options.set_target_file_size_base(1 << 20);
    let db = DB::open_cf(&options, database, ["index", "state", "metadata"]);
    let mut db = db.expect("the database opens");
    db.drop_cf("index").expect("drop the index");
    db.create_cf("log", &options).expect("create a column family");
    let log = db.cf_handle("log").expect("the column family exists");
    // Most entries are in tables that the migration deletes as it advances. The last ones are only
    // in the write-ahead log.
    for (number, (key, bytes)) in entries.iter().enumerate() {
        db.put_cf(log, key, bytes).expect("a write");
        if number % 16 == 15 && number + 16 < entries.len() {
            db.flush_cf(log).expect("a flush");
            db.compact_range_cf(log, None::<&[u8]>, None::<&[u8]>);
        }
    }
    db.flush_wal(true).expect("a sync");
    let marker = encode_marker(db.latest_sequence_number());
    fs::write(database.with_extension("synced"), marker).expect("write the sync marker");
}

/// The total size of the packed files, or `None` if their directory does not exist yet.
fn packed_bytes(data: &Path) -> Option<u64> {
    let files = fs::read_dir(data.join("db/segments")).ok()?.flatten();
    let packed = files.filter(|file| file.path().extension().is_some_and(|one| one == "packed"));
    // A file may be deleted after it is listed.
    Some(packed.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum())
}

/// Starts a node, and kills it once it has created the directory of the segment files or written
/// `STEP_BYTES` more. Returns its log, or `None` if it began to serve first.
fn start_and_kill(data: &Path) -> Option<String> {
    let target = packed_bytes(data).map_or(0, |bytes| bytes + STEP_BYTES);
    let output = data.with_extension("out");
    let log = data.with_extension("err");
    let create = |path: &Path| File::create(path).expect("create a file");
    let mut start = command(SPRAWL);
    start.args(["--http-port", "0", "--data-dir"]).arg(data).args(FLAGS);
    start.stdin(Stdio::null()).stdout(create(&output)).stderr(create(&log));
    let mut child = start.spawn().expect("the program starts");
    let began = Instant::now();
    let is_serving = || fs::metadata(&output).is_ok_and(|file| file.len() > 0);
    let is_due = || is_serving() || packed_bytes(data).is_some_and(|bytes| bytes >= target);
    let mut is_healthy = true;
    while is_healthy && !is_due() {
        is_healthy = began.elapsed() < TIMEOUT && matches!(child.try_wait(), Ok(None));
        std::thread::park_timeout(Duration::from_micros(100));
    }
    child.kill().expect("kill the node");
    child.wait().expect("wait for the killed process");
    let log = fs::read_to_string(log).expect("a log file");
    assert!(is_healthy, "the node exited or hung: {log}");
    (!is_serving()).then_some(log)
}

/// Starts a node, checks every message, and returns the node's log.
fn assert_complete(data: &Path, text: &str) -> String {
    let node = Node::start_with(data, &FLAGS);
    for (topic, name) in TOPICS.iter().enumerate() {
        let found = read_all(&node.address, name);
        assert_eq!(found.len(), MESSAGES, "topic {name}");
        for (number, message) in found.iter().enumerate() {
            let is_same = message["payload"] == payload(text, topic, number);
            assert!(is_same, "message {number} of topic {name} differs");
        }
    }
    let log = node.log();
    assert!(node.stop().success());
    let families = DB::list_cf(&Options::default(), data.join("db")).expect("a database");
    assert!(families.iter().all(|name| name != "log"), "{families:?}");
    let packed = packed_bytes(data);
    let stored = (TOPICS.len() * MESSAGES * PAYLOAD_BYTES) as u64;
    assert!(packed.is_some_and(|bytes| bytes < stored + stored / 50), "{packed:?} for {stored}");
    log
}

#[test]
fn migration_reports_progress_and_survives_kills() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let text = random_payload(1);
    let old = folder.path().join("old");
    create_old_directory(&old, &text);
    let copy = |name: &str| {
        let data = folder.path().join(name);
        let output = run(Command::new("cp").arg("-a").arg(&old).arg(&data));
        assert!(output.status.success(), "{output:?}");
        data
    };
    let log = assert_complete(&copy("uninterrupted"), &text);
    assert!([BEGAN, PROGRESS, ENDED].iter().all(|line| log.contains(line)), "{log}");

    // A busy machine delays the kills, so more than one directory may be needed.
    let mut interruptions = 0;
    let mut has_resumed_progress = false;
    for number in 0..DIRECTORIES_MAX {
        let data = copy(&format!("killed-{number}"));
        let mut is_resumed = false;
        while let Some(log) = start_and_kill(&data) {
            interruptions += usize::from(log.contains(BEGAN) && !log.contains(ENDED));
            has_resumed_progress |= is_resumed && log.contains(PROGRESS);
            is_resumed |= log.contains(BEGAN);
        }
        assert_complete(&data, &text);
        if interruptions >= INTERRUPTIONS_MIN && has_resumed_progress {
            return;
        }
    }
    panic!("{interruptions} interruptions; progress after a restart: {has_resumed_progress}");
}
