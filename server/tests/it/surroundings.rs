//! A node and the system around it: SIGHUP, closed outputs, and new directories.

use std::fs;
use std::path::Path;
use std::process::Command;

use sprawl_io::encryption::generate_root_key;

use crate::http::{Connection, get, request};
use crate::process::{
    Node, SPRAWL, Signal, command, eventually, reserve_port, signal, spawn, wait_for_exit,
};

fn node_in(folder: &Path) -> Command {
    let mut node = command(SPRAWL);
    node.current_dir(folder).arg("--data-dir=data");
    node
}

#[test]
fn sighup_reloads_files_from_startup_on_and_keeps_what_is_broken() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let path = |name| folder.path().join(name);
    let write = |name, text: &str| fs::write(path(name), text).expect("write a file");
    write("key", &generate_root_key().expect("a key"));
    write("config", "cpu_scale_up_threshold = 60");
    write("next", "cpu_scale_up_threshold = 61");
    let mut node = node_in(folder.path());
    node.args(["--http-port=0", "--config=config", "--audit-file=audit"]);
    // The first run of the key command signals the node in the middle of its startup.
    node.args(["--encryption-key-command", "mv next config && kill -HUP $PPID; cat key"]);
    let node = Node::spawn(node, path("log"));
    let has_next = || get(&node.address, "/ai/thresholds").json()["cpu_scale_up_threshold"] == 61.0;
    eventually("the new threshold", || has_next().then_some(()));

    write("key", "broken");
    write("config", "broken");
    fs::rename(path("audit"), path("audit.1")).expect("rotate the audit file");
    signal(node.pid(), Signal::HUP);
    for warning in ["keeping the previous thresholds", "failed to reload the root keys"] {
        eventually(warning, || node.log().contains(warning).then_some(()));
    }
    eventually("a new audit file", || path("audit").exists().then_some(()));
    assert!(has_next());
    assert!(request(&node.address, "PUT", "/topics/rotated", "{}").status < 300);
    assert_eq!(node.stop().code(), Some(0));
    assert!(fs::read_to_string(path("audit")).expect("the audit file").contains("rotated"));
}

#[test]
fn node_serves_and_stops_while_nobody_reads_its_output() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let port = reserve_port();
    let closed = || std::io::pipe().expect("a pipe").1;
    let mut node = spawn(
        node_in(folder.path()).args(["--http-port", &port]).stdout(closed()).stderr(closed()),
    );
    eventually("a stored message", || {
        let mut connection = Connection::open(&format!("127.0.0.1:{port}")).ok()?;
        let reply = connection.send("POST", "/publish", br#"{"topic":"t","payload":"x"}"#).ok()?;
        (reply.status == 200).then_some(())
    });
    signal(node.id(), Signal::TERM);
    assert_eq!(wait_for_exit(&mut node).code(), Some(0));
}

mod interop {
    use super::*;
    use crate::process::run;

    #[test]
    fn parents_of_a_new_data_directory_are_synced() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let root = folder.path().canonicalize().expect("an existing folder");
        let mut traced = command("strace");
        traced.current_dir(&root).args(["-fy", "-e", "trace=fsync", SPRAWL, "--http-port=0"]);
        // The missing key ends the node once it has created the directory.
        let output = run(traced.args(["--data-dir=a/b/data", "--encryption-key-command=false"]));
        let trace = String::from_utf8_lossy(&output.stderr);
        for parent in ["", "/a", "/a/b"] {
            assert!(trace.contains(&format!("<{}{parent}>", root.display())), "{trace}");
        }
    }
}
