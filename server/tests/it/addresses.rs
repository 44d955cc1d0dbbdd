//! Nodes that move, seed names, IPv6, and seeds of another cluster.

use serde_json::json;

use crate::http::{get, request};
use crate::nodes::{Nodes, all_healthy, has_voters};
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, reserve_port, run};

/// Publishes until a message with this id is acknowledged.
#[track_caller]
fn publish(node: &Node, id: &str) {
    let body = json!({"topic": "t", "id": id, "payload": id}).to_string();
    eventually(id, || {
        (request(&node.address, "POST", "/publish", &body).status == 200).then_some(())
    });
}

/// Starts each node on a new port of `host`, with the first `seeds` nodes as its seeds.
fn start_on_new_ports(nodes: &mut Nodes, (host, seed_host): (&str, &str), seeds: usize) {
    let ports: Vec<String> = nodes.ports.iter().map(|_| reserve_port()).collect();
    let seeds: Vec<_> = ports[..seeds].iter().map(|port| format!("{seed_host}:{port}")).collect();
    nodes.nodes = std::thread::scope(|scope| {
        let launch = |(at, port): (usize, &String)| {
            let mut node = command(SPRAWL);
            node.args(["--bind-addr", host, "--bind-port", port, "--seeds", &seeds.join(",")]);
            node.args(["--node-id", &format!("n{at}"), "--http-port", "0", "--data-dir"]);
            node.arg(nodes.data(at));
            let log = nodes.folder.path().join(format!("{at}.log"));
            scope.spawn(move || Node::launch(node, log))
        };
        let launched: Vec<_> = ports.iter().enumerate().map(launch).collect();
        launched.into_iter().map(|node| Some(node.join().expect("start the process"))).collect()
    });
}

mod multi_node {
    use super::*;

    #[test]
    fn cluster_recovers_after_all_nodes_move() {
        let mut nodes = Nodes::new(3);
        start_on_new_ports(&mut nodes, ("127.0.0.1", "localhost"), 3);
        nodes.wait_for("three voters", |status| all_healthy(status, 3) && has_voters(status, 3));
        nodes.wait_for_voter_change(3);
        publish(nodes.node(0), "before");
        nodes.kill_together(&[0, 1, 2]);

        // One seed is enough. The nodes change to IPv6 where the machine has it.
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        let hosts = if has_ipv6 { ("::1", "[::1]") } else { ("127.0.0.1", "127.0.0.1") };
        start_on_new_ports(&mut nodes, hosts, 1);
        publish(nodes.node(1), "after");
        nodes.wait_for("all nodes at their new addresses", |status| all_healthy(status, 3));
        // Leadership may still be moving, which a client sees as 503 and retries.
        let page = eventually("a partition with a leader", || {
            let reply = get(&nodes.node(2).address, "/topics/t/messages?offset=0");
            (reply.status != 503).then(|| reply.json())
        });
        let stored = page["messages"].as_array().unwrap_or_else(|| panic!("no messages: {page}"));
        assert_eq!(
            stored.iter().map(|message| &message["id"]).collect::<Vec<_>>(),
            ["before", "after"]
        );
    }

    #[test]
    fn seed_of_another_cluster_is_reported() {
        let mut nodes = Nodes::new(2);
        nodes.start_together(&[0, 1], &[]);
        nodes.node(0).wait_until_ready();
        nodes.node(1).wait_until_ready();
        nodes.kill(1);
        nodes.start(1);
        let node = nodes.node(1);
        let expected = format!("another cluster: {}", nodes.name(0));
        let status = eventually("a finding about the seed", || {
            Some(get(&node.address, "/health").json())
                .filter(|status| status.to_string().contains(&expected))
        });
        assert_eq!(status["status"], "warning");
        let output =
            run(command(SPRAWLCTL).args(["-n", &format!("http://{}", node.address), "diagnose"]));
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && printed.contains(&expected), "{printed}");
    }
}
