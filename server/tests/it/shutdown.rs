//! Graceful shutdown: on SIGTERM a node finishes in-flight requests, loses nothing, and exits with
//! 0.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;

use crate::http::{Connection, get, read_all, request};
use crate::process::{Node, Signal, eventually, signal};

#[test]
fn sigterm_under_load_loses_nothing() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start(&data);
    let acked = AtomicU64::new(0);
    let address = node.address.clone();
    let status = std::thread::scope(|scope| {
        for writer in 0..4 {
            let address = &address;
            let acked = &acked;
            scope.spawn(move || {
                let Ok(mut connection) = Connection::open(address) else { return };
                for number in 0.. {
                    let body =
                        json!({"topic": "t", "id": format!("{writer}-{number}"), "payload": ""});
                    match connection.send("POST", "/publish", body.to_string().as_bytes()) {
                        Ok(reply) if reply.status == 200 => acked.fetch_add(1, Ordering::SeqCst),
                        Ok(_) | Err(_) => return,
                    };
                }
            });
        }
        eventually("load", || (acked.load(Ordering::SeqCst) > 200).then_some(()));
        node.stop()
    });
    assert_eq!(status.code(), Some(0));
    let node = Node::start(&data);
    let found = read_all(&node.address, "t").len() as u64;
    let acked = acked.into_inner();
    // Each of the four writers may have one stored message whose response it did not get.
    assert!((acked..=acked + 4).contains(&found), "{acked} acknowledged, {found} found");
}

#[test]
fn long_poll_does_not_delay_shutdown() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = node.address.clone();
    request(&at, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#);
    request(&at, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#);
    let polls = ["/topics/t/messages?offset=1&wait=30s", "/subscriptions/s/messages?wait=30s"];
    std::thread::scope(|scope| {
        let waiting = polls.map(|path| {
            let at = &at;
            scope.spawn(move || get(at, path))
        });
        // The server counts only completed requests, so find the waiting polls in the kernel's
        // connection table.
        let port = at.rsplit(':').next().and_then(|port| port.parse::<u16>().ok()).expect("a port");
        let open = || connections_to(port, &["01"]);
        eventually("two open connections", || (open() >= 2).then_some(()));
        // The polls would outlast the drain, so they get a response only if the shutdown ends them.
        node.stop_drained();
        for poll in waiting {
            let reply = poll.join().expect("get a response");
            assert_eq!((reply.status, &reply.json()["messages"]), (200, &json!([])));
        }
    });
}

/// Counts the connections to `port` that are in one of the given `/proc/net/tcp` states: 01 is
/// ESTABLISHED and 08 is CLOSE_WAIT.
pub(crate) fn connections_to(port: u16, states: &[&str]) -> usize {
    let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux");
    let here = format!("0100007F:{port:04X}");
    let rows = table.lines().map(str::split_whitespace);
    rows.filter(|row| {
        let fields: Vec<&str> = row.clone().take(4).collect();
        fields.get(1) == Some(&&*here) && fields.get(3).is_some_and(|state| states.contains(state))
    })
    .count()
}

#[test]
fn sigint_shuts_down_cleanly() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    signal(node.pid(), Signal::INT);
    assert_eq!(node.wait_for_exit().code(), Some(0));
}
