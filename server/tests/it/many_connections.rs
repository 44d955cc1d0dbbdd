//! With more clients than the connection limit, the node stays healthy and serves the accepted
//! connections.

use crate::http::Connection;
use crate::process::{Node, SPRAWL, command};

/// The file descriptor limit of the process. The node itself needs more than half of it.
const DESCRIPTORS: usize = 100;
/// The number of clients. Those above the limit fit into the listen backlog.
const CLIENTS: usize = 400;

#[test]
fn too_many_connections_do_not_starve_the_database() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let mut limited = command("sh");
    let script = format!("ulimit -n {DESCRIPTORS}; exec \"$@\"");
    limited.args(["-euc", &script, "sh", SPRAWL, "--http-port", "0", "--data-dir"]).arg(&data);
    let node = Node::spawn(limited, data.with_extension("log"));
    let open = || Connection::open(&node.address).expect("the backlog has space");
    let mut held: Vec<Connection> = (0..CLIENTS).map(|_| open()).collect();
    let first = &mut held[0];
    for number in 0..20 {
        let body = format!(r#"{{"topic":"t-{number}","payload":"x"}}"#);
        let reply = first
            .send("POST", "/publish", body.as_bytes())
            .expect("the first connection is served");
        assert_eq!(reply.status, 200, "{}", reply.json());
    }
    // Queued connections are served when the others close.
    let mut last = held.pop().expect("a connection exists");
    drop(held);
    let reply = last.send("GET", "/health", b"").expect("get a response");
    assert_eq!(reply.status, 200, "{}", reply.json());
}
