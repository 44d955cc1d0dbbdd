//! Checks with strace that a publish is acknowledged only after the sync that covers it has
//! returned.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;

use crate::http::Connection;
use crate::process::{Node, SPRAWL, Signal, command, eventually, signal};

/// The number of messages published sequentially.
const SERIAL: usize = 30;
/// The number of concurrent publishers after that.
const WRITERS: usize = 8;
/// Messages per concurrent publisher.
const MESSAGES_PER_WRITER: usize = 25;
/// All write and sync system calls that the storage and the sockets use.
const CALLS: &str =
    "trace=write,writev,pwrite64,pwritev,sendto,sendmsg,fdatasync,fsync,sync_file_range,msync";

/// One system call, with the trace lines on which it began and ended.
#[derive(Debug)]
struct Syscall {
    name: String,
    /// The text between the parentheses.
    arguments: String,
    result: i64,
    began: usize,
    ended: usize,
}

impl Syscall {
    fn descriptor(&self) -> &str {
        self.arguments.split([',', ')']).next().unwrap_or("").trim()
    }

    fn syncs(&self, descriptor: &str) -> bool {
        let sync = self.name == "fdatasync" || self.name == "fsync";
        sync && self.result == 0 && self.descriptor() == descriptor
    }
}

/// Parses a trace. A call that another thread's call interrupted spans two lines.
fn parse_trace(trace: &str) -> Vec<Syscall> {
    let mut all = Vec::new();
    let mut open: BTreeMap<&str, (String, String, usize)> = BTreeMap::new();
    for (at, line) in trace.lines().enumerate() {
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let rest = rest.trim_start();
        if let Some(begun) = rest.strip_suffix("<unfinished ...>") {
            let (name, arguments) = begun.split_once('(').unwrap_or((begun, ""));
            open.insert(thread, (name.to_owned(), arguments.to_owned(), at));
        } else if let Some((_, end)) = rest.split_once(" resumed>") {
            let Some((name, begun, began)) = open.remove(thread) else { continue };
            let (more, result) = end.rsplit_once(" = ").unwrap_or((end, ""));
            let arguments = begun + more;
            all.push(Syscall { name, arguments, result: number(result), began, ended: at });
        } else if let Some((call, result)) = rest.rsplit_once(" = ") {
            let (name, arguments) = call.split_once('(').unwrap_or((call, ""));
            let name = name.to_owned();
            let arguments = arguments.to_owned();
            all.push(Syscall { name, arguments, result: number(result), began: at, ended: at });
        }
    }
    all
}

fn number(result: &str) -> i64 {
    result.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or(-1)
}

/// Asserts that a message was written to the log, then synced, and only then acknowledged.
#[track_caller]
fn assert_synced_before_ack(calls: &[Syscall], id: &str) {
    let id_field = format!("\\\"id\\\":\\\"{id}\\\"");
    let response = calls.iter().find(|call| {
        call.arguments.contains("HTTP/1.1 200 OK") && call.arguments.contains(&id_field)
    });
    let response = response.unwrap_or_else(|| panic!("the trace has no response for {id}"));
    let payload = format!("payload of {id}");
    let written: Vec<&Syscall> = calls
        .iter()
        .filter(|call| call.arguments.contains(&payload) && !call.arguments.contains("HTTP/1.1"))
        .filter(|call| call.result > 0 && call.ended < response.began)
        .collect();
    assert!(!written.is_empty(), "{id} was acknowledged before it was written");
    let synced = written.iter().any(|write| {
        let mut later = calls.iter().filter(|call| call.began > write.ended);
        later.any(|call| call.syncs(write.descriptor()) && call.ended < response.began)
    });
    assert!(synced, "{id} was acknowledged before its write was synced");
}

#[test]
fn trace_checker_detects_violations() {
    let trace = "7 write(9, \"payload of a\", 12) = 12\n\
                  7 fdatasync(9 <unfinished ...>\n\
                  8 writev(5, [{iov_base=\"HTTP/1.1 200 OK \\\"id\\\":\\\"b\\\"\"}], 1) = 30\n\
                  7 <... fdatasync resumed>) = 0\n\
                  8 writev(5, [{iov_base=\"HTTP/1.1 200 OK \\\"id\\\":\\\"a\\\"\"}], 1) = 30\n";
    let good = parse_trace(trace);
    assert_eq!(good.len(), 4);
    assert_synced_before_ack(&good, "a");
    for bad in [
        trace.replace("8 writev", "6 writev").replace("\"a\\\"\"", "\"c\\\"\""),
        trace.replace("fdatasync(9", "fdatasync(8"),
        trace.replace("resumed>) = 0", "resumed>) = -1 EIO"),
        trace.replace("\\\"id\\\":\\\"b", "\\\"id\\\":\\\"a"),
    ] {
        let result = std::panic::catch_unwind(|| assert_synced_before_ack(&parse_trace(&bad), "a"));
        assert!(result.is_err(), "{bad}");
    }
}

/// Needs strace, and the right to trace a child process.
mod interop {
    use super::*;

    /// Starts a node under strace. Returns strace, and the process id of the node.
    fn start_traced(data: &Path, trace: &Path) -> (Node, u32) {
        let mut traced = command("strace");
        traced.args(["-f", "-s", "4096", "-e", CALLS, "-o"]).arg(trace).arg(SPRAWL);
        traced.args(["--http-port", "0", "--data-dir"]).arg(data);
        let node = Node::spawn(traced, data.with_extension("log"));
        let children = format!("/proc/{0}/task/{0}/children", node.pid());
        let child = std::fs::read_to_string(children).expect("read the children of strace");
        let pid = child.trim().parse().expect("strace started one process");
        (node, pid)
    }

    fn publish(address: &str, ids: impl Iterator<Item = String>) {
        let mut connection = Connection::open(address).expect("connect to the node");
        for id in ids {
            let body = json!({"topic": "t", "id": id, "payload": format!("payload of {id}")});
            let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
            assert_eq!(reply.expect("get a response").status, 200);
        }
    }

    #[test]
    fn publish_is_acknowledged_only_after_its_sync() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let trace = folder.path().join("record");
        let (node, pid) = start_traced(&folder.path().join("data"), &trace);
        let ids =
            |writer: usize, count: usize| (0..count).map(move |n| format!("m-{writer}-{n}-end"));
        publish(&node.address, ids(0, SERIAL));
        std::thread::scope(|scope| {
            for writer in 1..=WRITERS {
                let address = &node.address;
                scope.spawn(move || publish(address, ids(writer, MESSAGES_PER_WRITER)));
            }
        });
        signal(pid, Signal::TERM);
        assert_eq!(node.wait_for_exit().code(), Some(0));
        let trace = eventually("the trace file", || std::fs::read_to_string(&trace).ok());
        let calls = parse_trace(&trace);
        let all =
            ids(0, SERIAL).chain((1..=WRITERS).flat_map(|writer| ids(writer, MESSAGES_PER_WRITER)));
        all.for_each(|id| assert_synced_before_ack(&calls, &id));
        let syncs = calls.iter().filter(|call| call.name == "fdatasync" || call.name == "fsync");
        let syncs = syncs.count();
        assert!(syncs >= SERIAL, "{syncs} syncs for {SERIAL} sequential messages");
    }
}
