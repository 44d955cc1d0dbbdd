//! Unsafe recovery after a permanent loss of the quorum: a survivor continues on the operator's
//! command, and the lost nodes are refused if they return.

use std::time::Instant;

use serde_json::Value;

use crate::http::{get, request};
use crate::nodes::{
    Nodes, all_healthy, cluster_status, effective_replicas, has_voters, is_retired_error, nodes_of,
};
use crate::process::{SPRAWLCTL, command, eventually, run};

/// Runs `sprawlctl cluster recover` on a node's directory. Returns the exit code and the output.
fn recover(nodes: &Nodes, at: usize, flags: &[&str]) -> (Option<i32>, String) {
    let mut command = command(SPRAWLCTL);
    command.args(["cluster", "recover", "--data-dir"]).arg(nodes.data(at)).args(flags);
    let output = run(&mut command);
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

fn publish(nodes: &Nodes, at: usize, topic: &str) -> u16 {
    let body = format!(r#"{{"topic":"{topic}","payload":"x"}}"#);
    request(&nodes.node(at).address, "POST", "/publish", &body).status
}

/// Checks what `recover` prints on the stopped third node when it changes nothing.
fn check_dry_runs(nodes: &Nodes) {
    let (code, printed) = recover(nodes, 2, &["--keep", &nodes.name(1), "--unsafe"]);
    assert!(code == Some(1) && printed.contains("have a majority"), "two of three: {printed}");
    let (code, printed) = recover(nodes, 2, &[]);
    assert!(code == Some(1) && printed.contains("nothing was changed"), "{printed}");
    for lost in [0, 1] {
        assert!(printed.contains(&nodes.name(lost)), "{printed}");
    }
    assert!(printed.matches("WARNING").count() >= 3, "{printed}");
    assert!(printed.contains("every partition has a replica on a surviving node"), "{printed}");
}

mod multi_node {
    use super::*;

    #[test]
    fn last_node_recovers_without_the_lost_ones() {
        let mut nodes = Nodes::new(3);
        nodes.start_all(&[0, 1, 2]);
        let voting = |status: &Value| all_healthy(status, 3) && has_voters(status, 3);
        let before = nodes.wait_for("a cluster in which all nodes are voters", voting);
        let topics: Vec<String> = (0..12).map(|number| format!("t{number}")).collect();
        for topic in &topics {
            eventually("the topic is created", || (publish(&nodes, 2, topic) == 200).then_some(()));
        }
        eventually("three replicas of each topic", || {
            topics.iter().all(|topic| effective_replicas(&nodes, 2, topic) == 3).then_some(())
        });

        let (code, printed) = recover(&nodes, 2, &["--unsafe"]);
        assert!(
            code == Some(1) && printed.contains("in use"),
            "recovery of a running node: {printed}"
        );
        nodes.kill(0);
        nodes.kill(1);
        // The survivor may have been the leader, but it no longer has a majority.
        eventually("the node reports that there is no leader", || {
            let address = &nodes.node(2).address;
            let is_critical = get(address, "/health").status == 503;
            let metrics = String::from_utf8(get(address, "/metrics").body).expect("valid text");
            let counts_none = metrics.contains("sprawl_raft_has_leader 0");
            (cluster_status(nodes.node(2))?["leader"].is_null() && is_critical && counts_none)
                .then_some(())
        });
        nodes.kill(2);
        check_dry_runs(&nodes);
        // The dry run changed nothing, so the node still has no quorum.
        nodes.start_bare(2, &[]);
        let own_view =
            eventually("the node reports its cluster status", || cluster_status(nodes.node(2)));
        assert_eq!(own_view["registered"], false, "{own_view}");
        assert_ne!(get(&nodes.node(2).address, "/health/ready").status, 200);
        nodes.kill(2);

        let (code, printed) = recover(&nodes, 2, &["--unsafe"]);
        assert!(code == Some(0) && printed.contains("done"), "{printed}");
        let began = Instant::now();
        nodes.start_bare(2, &[]);
        let status = nodes
            .wait_for("a cluster of one", |status| all_healthy(status, 1) && has_voters(status, 1));
        println!("the last node leads {:?} after its start", began.elapsed());
        assert_eq!(status["cluster_id"], before["cluster_id"]);
        for topic in &topics {
            eventually("a publish to a topic with a surviving replica", || {
                (publish(&nodes, 2, topic) == 200).then_some(())
            });
        }
        eventually("a new topic", || (publish(&nodes, 2, "new") == 200).then_some(()));

        // The lost nodes return together, with a majority of the old voters.
        let (first, second) = std::thread::scope(|scope| {
            let both = [0, 1].map(|at| {
                let nodes = &nodes;
                scope.spawn(move || nodes.expect_refusal_on_port(&nodes.data(at), &nodes.ports[at]))
            });
            let [first, second] = both.map(|refused| refused.join().expect("the thread finishes"));
            (first, second)
        });
        for line in [first, second] {
            assert!(is_retired_error(&line), "{line}");
        }
        let after = nodes
            .wait_for("the same cluster", |status| all_healthy(status, 1) && has_voters(status, 1));
        assert_eq!(after["cluster_id"], before["cluster_id"]);
        eventually("a publish after the refusals", || {
            (publish(&nodes, 2, "new") == 200).then_some(())
        });

        // Once wiped, they join as new nodes.
        for at in [0, 1] {
            std::fs::remove_dir_all(nodes.data(at)).expect("remove the data directory");
        }
        nodes.start_all(&[0, 1]);
        let healthy = nodes.wait_for("three voters", voting);
        assert_eq!(healthy["cluster_id"], before["cluster_id"]);
    }

    #[test]
    fn kept_nodes_follow_the_recovered_node() {
        let mut nodes = Nodes::new(5);
        nodes.start_all(&[0, 1, 2, 3, 4]);
        let healthy = |status: &Value| all_healthy(status, 5) && has_voters(status, 3);
        let before = nodes.wait_for("one cluster of five with three voters", healthy);
        nodes.wait_for_voter_change(3);
        let votes = |name: &String| {
            let of_name = |node: &&Value| node["node_id"] == name.as_str();
            let votes = |node: &Value| node["role"] == "leader" || node["role"] == "voter";
            nodes_of(&before).iter().find(of_name).is_some_and(votes)
        };
        let (voters, others): (Vec<usize>, Vec<usize>) =
            (0..5).partition(|at| votes(&nodes.name(*at)));
        let survivor = voters[0];
        let lost = &voters[1..];
        let stay: Vec<usize> = [&[survivor], &others[..]].concat();
        assert_eq!((lost.len(), others.len()), (2, 2), "{before}");
        (0..5).for_each(|at| nodes.kill(at));

        let kept: Vec<String> = others.iter().map(|at| nodes.name(*at)).collect();
        let flags = ["--unsafe", "--keep", &kept[0], "--keep", &kept[1]];
        let (code, printed) = recover(&nodes, survivor, &flags);
        assert!(code == Some(0) && printed.contains("done"), "{printed}");
        let began = Instant::now();
        nodes.start_together(&stay, &[]);
        let three = |status: &Value| all_healthy(status, 3) && has_voters(status, 3);
        let status = nodes.wait_for_among("the three kept nodes are voters", &stay, three);
        println!("the three agree {:?} after their start", began.elapsed());
        assert_eq!(status["cluster_id"], before["cluster_id"]);
        for at in &stay {
            let topic = format!("after-{at}");
            eventually("a new topic", || (publish(&nodes, *at, &topic) == 200).then_some(()));
        }
        for at in lost {
            let line = nodes.expect_refusal_on_port(&nodes.data(*at), &nodes.ports[*at]);
            assert!(is_retired_error(&line), "{line}");
        }
    }
}
