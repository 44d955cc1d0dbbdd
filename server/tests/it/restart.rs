//! A node restarts from a data directory that has grown, or that another version wrote.

use std::path::Path;

use rocksdb::{DB, Options};
use serde_json::json;
use sprawl_io::data_dir::{IDENTITY_FILE, format_of};
use sprawl_io::raft::SNAPSHOT_ENTRIES;

use crate::http;
use crate::http::Connection;
use crate::process::{Node, SPRAWL, command};

/// The first directory format with segment files. Only data that needs a later one raises it.
pub(crate) const SEGMENTS_FORMAT: u32 = 5;
/// The format of the entry with which a new leader continues a log, from feature level 10 on.
pub(crate) const NEW_LEADER_FORMAT: u32 = 10;
/// The format of the metadata changes from feature level 11 on.
pub(crate) const TAGGED_FORMAT: u32 = 11;

const DESCRIPTORS: usize = 128;
const CLIENTS: u64 = 32;

fn tables(database: &Path) -> usize {
    let files = std::fs::read_dir(database).expect("a database");
    let paths = files.map(|file| file.expect("a file").path());
    paths.filter(|path| path.extension().is_some_and(|suffix| suffix == "sst")).count()
}

/// Adds tables with disjoint keys, which compaction moves but does not merge.
fn add_tables(database: &Path, count: usize) {
    let db = DB::open_cf(&Options::default(), database, ["index", "state", "metadata"]);
    let db = db.expect("the database opens");
    for number in 0..count {
        db.put(number.to_be_bytes(), b"filler").expect("a write");
        db.flush().expect("a flush");
    }
}

#[test]
fn node_with_more_tables_than_descriptors_restarts() {
    let folder = tempfile::tempdir().expect("a directory");
    let data = folder.path().join("data");
    let node = Node::start(&data);
    let published =
        http::request(&node.address, "POST", "/publish", r#"{"topic":"t","payload":"kept"}"#);
    assert_eq!(published.status, 200, "{published:?}");
    assert!(node.stop().success());
    add_tables(&data.join("db"), 2 * DESCRIPTORS);

    // The node can raise a soft limit. Under a hard limit it has to close tables.
    for limit in ["-Sn", "-n"] {
        assert!(tables(&data.join("db")) > DESCRIPTORS);
        let mut shell = command("sh");
        shell.args(["-c", &format!("ulimit {limit} {DESCRIPTORS} && exec \"$@\""), "sh", SPRAWL]);
        shell.args(["--http-port", "0", "--data-dir"]).arg(&data);
        let node = Node::spawn(shell, data.with_extension("log"));
        let page = http::get(&node.address, "/topics/t/messages?offset=0").json();
        assert_eq!(page["messages"][0]["payload"], "kept", "ulimit {limit}");
        assert!(node.stop().success());
    }
}

#[test]
fn directory_has_the_newest_format_once_it_stores_a_tagged_change() {
    let folder = tempfile::tempdir().expect("a directory");
    let data = folder.path().join("data");
    let format = || format_of(&std::fs::read(data.join(IDENTITY_FILE)).expect("an identity file"));
    let node = Node::start(&data);
    assert!(http::request(&node.address, "PUT", "/topics/t", "{}").status < 300);
    assert_eq!(format(), Some(TAGGED_FORMAT));

    // Enough metadata changes for a snapshot, which the next start reads.
    let address = &node.address;
    std::thread::scope(|scope| {
        for client in 1..=CLIENTS {
            scope.spawn(move || {
                let mut connection = Connection::open(address).expect("the node listens");
                for change in 0..SNAPSHOT_ENTRIES.div_ceil(CLIENTS) {
                    let body = json!({"retention": format!("{client}{change:04}s")}).to_string();
                    let reply = connection.send("PUT", "/topics/t", body.as_bytes());
                    assert!(reply.expect("a response").status < 300);
                }
            });
        }
    });
    assert!(node.stop().success());

    // Data that needs only an older format must not lower the number.
    let node = Node::start(&data);
    let batch = r#"{"messages":[{"payload":null}]}"#;
    let appended = http::request(&node.address, "POST", "/topics/t/partitions/0/append", batch);
    assert_eq!(appended.status, 200);
    assert_eq!(format(), Some(TAGGED_FORMAT));
}
