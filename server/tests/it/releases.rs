//! Compatibility with released versions: their stored data still opens, and their interface is
//! still offered. The recordings are in `server/tests/fixtures`; see the README there.

mod catalog;
mod cli;
mod defaults;
mod interface;
mod kafka;
mod openapi;
mod optional_metrics;
mod secured;
mod stored;
mod tasks;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use sprawl_io::storage::OpenError;
use sprawl_io::storage::rocks::{RocksOptions, RocksStorage};
use sprawl_launcher::PortLock;

use crate::archive_verification::files;
use crate::http::{get, request};
use crate::process::{SPRAWL, command, eventually};
use stored::Fixture;

/// The port whose holder may use the fixtures' ports, 7101 to 7104.
const FIXTURE_LOCK_PORT: u16 = 7100;
/// Long enough for all other tests that take the lock.
const FIXTURE_LOCK_TIMEOUT: Duration = Duration::from_secs(540);

/// Returns the entries of the fixtures folder whose names start with `prefix`; at least one.
fn fixtures(prefix: &str) -> BTreeSet<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let entries = fs::read_dir(folder).expect("the fixtures folder exists");
    let found: BTreeSet<PathBuf> = entries
        .map(|entry| entry.expect("the folder is readable"))
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .collect();
    assert!(!found.is_empty(), "no fixture is named {prefix}*");
    found
}

/// Returns a command for `sprawl` or `sprawlctl`: from this build, or from the folder named by
/// `SPRAWL_TEST_BINARIES`, which is how a release is recorded.
fn binary(name: &str) -> Command {
    let path = match std::env::var_os("SPRAWL_TEST_BINARIES") {
        Some(folder) => Path::new(&folder).join(name),
        None => Path::new(SPRAWL).with_file_name(name),
    };
    command(path.to_str().expect("the path is UTF-8"))
}

/// Locks the fixtures' peer ports. They are part of the stored metadata, so tests take turns.
fn lock_fixture_ports() -> PortLock {
    let began = Instant::now();
    loop {
        if let Some(lock) = PortLock::try_acquire(FIXTURE_LOCK_PORT).expect("a socket") {
            return lock;
        }
        assert!(began.elapsed() < FIXTURE_LOCK_TIMEOUT, "UDP port {FIXTURE_LOCK_PORT} is in use");
        std::thread::park_timeout(Duration::from_millis(50));
    }
}

/// Reopens, twice, each data directory whose number of nodes `is_selected`; at least one.
fn check_reopening(is_selected: impl Fn(usize) -> bool) {
    let _ports = lock_fixture_ports();
    let mut reopened = 0;
    for path in fixtures("format-") {
        let fixture = Fixture::unpack(&path);
        let names = fixture.recording["nodes"].as_object().expect("a map of nodes");
        if !is_selected(names.len()) {
            continue;
        }
        let mut expected = fixture.expected("reopened");
        let nodes = fixture.start_cluster();
        expected.check_and_advance(&nodes[0].address);
        for node in nodes {
            assert!(node.stop().success(), "a node failed to shut down");
        }
        for name in names.keys() {
            fixture.assert_migrated(name);
        }
        for node in &fixture.start_cluster() {
            expected.check_topics(&node.address);
            expected.check_subscriptions(&node.address);
            expected.check_producers(&node.address);
        }
        reopened += 1;
    }
    assert!(reopened > 0, "no fixture has that many nodes");
}

/// Returns the lines of the released interfaces: those that the binaries' options and commands
/// offer, and those that a running cluster offers.
fn released_interface() -> (BTreeSet<String>, BTreeSet<String>) {
    let read = |path: &PathBuf| fs::read_to_string(path).expect("the list is readable");
    let lists: Vec<String> = fixtures("interface-").iter().map(read).collect();
    let lines = lists.iter().flat_map(|list| list.lines()).map(str::to_owned);
    lines.partition(|line| cli::KINDS.iter().any(|kind| line.starts_with(kind)))
}

/// Writes the offered lines to `file`, and fails if they lack a released one.
#[track_caller]
fn assert_offered(released: &BTreeSet<String>, offered: &BTreeSet<String>, file: &str) {
    assert!(!released.is_empty(), "the recorded interface is empty");
    let current = Path::new(env!("CARGO_TARGET_TMPDIR")).join(file);
    let text: String = offered.iter().map(|line| format!("{line}\n")).collect();
    fs::write(&current, text).expect("the current list is written");

    let missing: Vec<&str> = released.difference(offered).map(String::as_str).collect();
    assert!(
        missing.is_empty(),
        "released, but no longer offered:\n{}\nthe current list is in {}",
        missing.join("\n"),
        current.display()
    );
}

#[test]
fn stored_data_of_every_single_node_reopens() {
    check_reopening(|nodes| nodes == 1);
}

#[test]
fn fixture_of_format_5_has_a_packed_file_and_frames_to_replay() {
    let fixture = Fixture::unpack(fixtures("format-5").first().expect("a fixture"));
    let database = fixture.data("node-1").join("db");
    let segments = files(&database.join("segments"));
    let last = |extension: &str| {
        let is_of_kind = |path: &&PathBuf| path.extension().is_some_and(|one| one == extension);
        segments.iter().filter(is_of_kind).max().cloned()
    };
    assert!(last("packed").is_some(), "{segments:?}");
    // Without the frames, the index alone must end before the sync marker.
    fs::write(last("log").expect("a log file"), b"").expect("empty the log file");
    let opened = RocksStorage::open(&database, &RocksOptions::default());
    assert!(matches!(opened, Err(OpenError::Truncated { .. })), "{opened:?}");
}

#[test]
fn stored_data_of_every_format_restores_from_the_archive() {
    for path in fixtures("format-") {
        let fixture = Fixture::unpack(&path);
        let mut expected = fixture.expected("restored");
        let node = fixture.restore_on_empty_node();
        expected.check_and_advance(&node.address);
        assert!(node.stop().success(), "the node failed to shut down");
        let node = fixture.start_single_node();
        expected.check_topics(&node.address);
        expected.check_subscriptions(&node.address);
        expected.check_producers(&node.address);
    }
}

#[test]
fn released_interface_of_the_command_line_is_still_offered() {
    let (released, _) = released_interface();
    assert_offered(&released, &cli::offered(&released), "interface-cli.txt");
}

mod multi_node {
    use super::*;

    #[test]
    fn released_interface_of_a_cluster_is_still_offered() {
        let (_, released) = released_interface();
        let mut offered = interface::http_and_metrics();
        offered.extend(optional_metrics::offered());
        assert_offered(&released, &offered, "interface-cluster.txt");
    }

    #[test]
    fn stored_data_of_every_cluster_reopens() {
        check_reopening(|nodes| nodes > 1);
    }

    #[test]
    fn old_cluster_serves_once_its_dead_node_is_decommissioned() {
        let _ports = lock_fixture_ports();
        let fixture = Fixture::unpack(fixtures("format-").first().expect("a fixture"));
        let upgraded =
            [("node-1", "7101"), ("node-2", "7102")].map(|(name, port)| fixture.launch(name, port));
        let at = &upgraded[0].address;
        eventually("node-3 is named as the only old node", || {
            let ready = get(at, "/health/ready");
            (ready.status == 503
                && String::from_utf8_lossy(&ready.body).contains("before 0.3.0: node-3;"))
            .then_some(())
        });
        eventually("node-3 is decommissioned", || {
            let reply = request(at, "POST", "/cluster/nodes/node-3/decommission?at_once=true", "");
            // A repeat gives the node up once the controller has found it to be down.
            (reply.status == 404).then_some(())
        });
        let join = || request(at, "POST", "/subscribe", r#"{"group":"g","topics":["new"]}"#);
        eventually("a join in the upgraded cluster", || (join().status == 200).then_some(()));
    }
}
