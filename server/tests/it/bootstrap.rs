//! Each group of seeds forms exactly one cluster, and separate clusters never merge.

use std::collections::BTreeSet;
use std::time::Instant;

use serde_json::Value;

use crate::nodes::{Nodes, all_healthy, cluster_status, has_voters, nodes_of};
use crate::process::eventually;

/// Asserts that all live nodes belong to one cluster, and returns its id.
fn common_cluster_id(nodes: &Nodes) -> Value {
    let ids: BTreeSet<String> = nodes
        .live()
        .filter_map(|at| cluster_status(nodes.node(at)))
        .map(|own| cluster_id(&own))
        .collect();
    assert_eq!(ids.len(), 1, "{ids:?}");
    ids.into_iter().next().map(Value::from).expect("one cluster id")
}

fn cluster_id(status: &Value) -> String {
    status["cluster_id"].as_str().unwrap_or_default().to_owned()
}

mod multi_node {
    use super::*;

    #[test]
    fn separate_clusters_do_not_merge() {
        let mut ones = Nodes::new(3);
        let mut others = Nodes::new(3);
        ones.start_all(&[0, 1, 2]);
        others.start_all(&[2, 1, 0]);
        for group in [&ones, &others] {
            group.wait_for("a cluster of three", |status| {
                all_healthy(status, 3) && has_voters(status, 3)
            });
        }
        let one = common_cluster_id(&ones);
        let other = common_cluster_id(&others);
        assert_ne!(one, other);
        // A member that restarts with the other cluster's seeds stays in its own cluster.
        ones.kill(1);
        ones.start_bare(1, &["--seeds", &others.seeds]);
        ones.wait_for("the first group as it was", |status| all_healthy(status, 3));
        others.wait_for("the second group as it was", |status| all_healthy(status, 3));
        assert_eq!((common_cluster_id(&ones), common_cluster_id(&others)), (one, other.clone()));
        // A new node with seeds from both clusters joins exactly one of them.
        let mut both = Nodes::new(1);
        both.seeds = format!("{},{}", others.name(0), ones.name(0));
        both.start(0);
        let began = Instant::now();
        let joined = eventually("a cluster of four", || {
            let status = cluster_status(both.node(0))?;
            all_healthy(&status, 4).then(|| status["cluster_id"].clone())
        });
        println!("a node with seeds of two clusters has joined one after {:?}", began.elapsed());
        let count = |group: &Nodes| {
            let expected = if common_cluster_id(group) == joined { 4 } else { 3 };
            group.wait_for("each cluster has only its own nodes", |status| {
                all_healthy(status, expected)
            });
            expected
        };
        assert_eq!(count(&ones) + count(&others), 7);
        // A node of the second cluster reuses a dead node's address. The first cluster must not
        // treat it as a member.
        let port = ones.ports[2].clone();
        let seeds = others.seeds.clone();
        ones.kill(2);
        let mut reuser = Nodes::new(1);
        reuser.ports[0] = port;
        reuser.start_bare(0, &["--seeds", &seeds]);
        eventually("a member of the second group", || {
            (cluster_status(reuser.node(0))?["cluster_id"] == other).then_some(())
        });
        let name = ones.name(2);
        ones.wait_for("the dead node is down", |status| {
            let node = nodes_of(status).iter().find(|node| node["node_id"] == *name);
            node.is_some_and(|node| node["down_since"].is_string())
        });
        eventually("a log line about the other cluster", || {
            let logs = (0..2).map(|at| ones.node(at).log()).collect::<String>();
            logs.contains("belongs to another cluster").then_some(())
        });
        assert_ne!(common_cluster_id(&ones), common_cluster_id(&reuser));
    }
}
