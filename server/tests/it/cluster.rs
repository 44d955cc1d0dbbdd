//! Cluster formation and membership changes, with one process per node.

use std::time::Instant;

use serde_json::Value;

use crate::http::{get, request};
use crate::nodes::{Nodes, all_healthy, boot_number, cluster_status, has_voters, nodes_of};
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, run};

mod multi_node {
    use super::*;

    /// Runs the commands in the manual on free ports, one of them with Go-style flags.
    #[test]
    fn documented_commands_form_a_cluster() {
        let manual = include_str!("../../../docs/operating/cluster.md");
        let lines: Vec<&str> =
            manual.lines().filter(|line| line.starts_with("sprawl --bind-port")).collect();
        let ports = ["7946", "7947", "7948"];
        let mut nodes = Nodes::new(ports.len());
        assert_eq!(lines.len(), ports.len());
        for (at, line) in lines.iter().enumerate() {
            let mut line = (*line).to_owned();
            for (printed, free) in ports.iter().zip(&nodes.ports) {
                line = line.replace(printed, free);
            }
            let (_, arguments) = line.split_once(' ').expect("arguments");
            let go = arguments.replace("--bind-port ", "-bindPort=").replace("--seeds ", "-seeds=");
            let arguments = if at == 1 { go } else { arguments.to_owned() };
            // The HTTP ports in the manual may be in use.
            let arguments = arguments.split(' ').map(|word| match word {
                "9070" | "9071" | "9072" => "0",
                word => word,
            });
            let mut command = command(SPRAWL);
            command.args(arguments).current_dir(nodes.folder.path());
            let log = nodes.folder.path().join(format!("{at}.log"));
            nodes.nodes[at] = Some(Node::launch(command, log));
        }
        nodes.wait_for("one cluster", |status| all_healthy(status, 3));
        assert!((0..3).all(|at| nodes.data(at).is_dir()), "each node stores its data under ./data");
    }

    /// Every node reports the load of the other nodes.
    #[test]
    fn node_load_is_gossiped() {
        let mut nodes = Nodes::new(2);
        nodes.start_all(&[0, 1]);
        nodes.wait_for("one cluster", |status| all_healthy(status, 2));
        let began = Instant::now();
        let payload = "x".repeat(100_000);
        let body = format!(r#"{{"topic":"t","payload":"{payload}"}}"#);
        let busy = eventually("load", || {
            let published = request(&nodes.node(0).address, "POST", "/publish", &body);
            assert_eq!(published.status, 200, "{}", published.json());
            let busy = |at: usize| {
                let status = get(&nodes.node(at).address, "/health/membership").json();
                let all = status["members"].as_array().cloned().unwrap_or_default();
                let each: Vec<f64> = all.iter().filter_map(|one| one["busy"].as_f64()).collect();
                each.iter().any(|busy| *busy > 0.0).then_some(each)
            };
            Some((busy(0)?, busy(1)?))
        });
        println!("both show load after {:?}: {busy:?}", began.elapsed());
    }

    #[test]
    fn killed_leader_is_replaced_and_rejoins() {
        let mut nodes = Nodes::new(3);
        nodes.start_all(&[0, 1, 2]);
        let is_ready = |status: &Value| all_healthy(status, 3) && has_voters(status, 3);
        let before = nodes.wait_for("a cluster in which all nodes are voters", is_ready);
        nodes.wait_for_voter_change(3);
        let leader = before["leader"].as_str().expect("a name").to_owned();
        let at = (0..3).find(|at| nodes.name(*at) == leader).expect("the leader is a known node");

        let began = Instant::now();
        nodes.kill(at);
        nodes.wait_for("a new leader", |status| status["leader"] != leader.as_str());
        println!("a new leader {:?} after kill -9 of the old one", began.elapsed());
        nodes.wait_for("the old leader is marked down", |status| {
            let gone = nodes_of(status).iter().find(|node| node["node_id"] == leader.as_str());
            gone.is_some_and(|node| node["state"] == "failed" && node["down_since"].is_string())
        });
        println!("marked down and failed after {:?}", began.elapsed());

        let other = format!("http://{}", nodes.node((at + 1) % 3).address);
        let output = run(command(SPRAWLCTL).args(["-n", &other, "diagnose"]));
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{stdout}");
        assert!(stdout.contains(&format!("node {leader} is down")), "{stdout}");
        assert!(stdout.contains("critical  1 of 3 nodes down"), "{stdout}");

        // A cluster member restarts without seeds.
        let began = Instant::now();
        assert!(
            nodes.data(at).join("contacts").is_file(),
            "the node persisted its peers' addresses"
        );
        nodes.start_bare(at, &[]);
        let after = nodes.wait_for("the node is back", |status| {
            all_healthy(status, 3) && boot_number(status, &leader) > boot_number(&before, &leader)
        });
        println!("the killed node is back after {:?}", began.elapsed());
        assert_eq!(after["cluster_id"], before["cluster_id"]);
    }

    #[test]
    fn node_with_the_wrong_cluster_key_cannot_join() {
        let mut nodes = Nodes::new(3);
        nodes.start_with(0, &["--cluster-key", "right"]);
        nodes.start_with(1, &["--cluster-key", "right", "--found"]);
        nodes.start_with(2, &["--cluster-key", "wrong"]);
        eventually("a cluster of the nodes with the right key", || {
            all_healthy(&cluster_status(nodes.node(0))?, 2).then_some(())
        });
        let reply = get(&nodes.node(2).address, "/health/ready");
        assert_eq!(reply.status, 503, "{}", reply.json());
        let status = get(&nodes.node(2).address, "/health/membership").json();
        assert_eq!(status["members"].as_array().map(Vec::len), Some(1), "{status}");
    }

    #[test]
    fn node_that_leaves_is_removed_permanently() {
        let mut nodes = Nodes::new(3);
        nodes.start_all(&[0, 1, 2]);
        nodes.wait_for("one cluster", |status| all_healthy(status, 3) && has_voters(status, 3));
        let at = format!("http://{}", nodes.node(2).address);
        let output = run(command(SPRAWLCTL).args(["-n", &at, "cluster", "rebalance"]));
        assert!(output.status.success(), "{output:?}");
        let began = Instant::now();
        let output = run(command(SPRAWLCTL).args(["-n", &at, "cluster", "leave"]));
        assert!(output.status.success(), "{output:?}");
        assert_eq!(
            nodes.nodes[2].take().expect("the node is running").wait_for_exit().code(),
            Some(1)
        );
        let status = nodes.wait_for("a cluster of two", |status| all_healthy(status, 2));
        println!("a node has left after {:?}", began.elapsed());
        assert!(nodes_of(&status).iter().all(|node| node["node_id"] != nodes.name(2).as_str()));
        let members = get(&nodes.node(0).address, "/health/membership").json();
        assert_eq!(members["members"].as_array().map(Vec::len), Some(2), "{members}");
    }
}
