//! The placement of replicas and its risks, in the API, health, the metrics and `sprawlctl`.

use serde_json::{Value, json};
use sprawl_core::cluster::risk::{ClusterDescription, Failure};

use crate::http::{expect_ok, get, request};
use crate::process::{Node, eventually, run};
use crate::sprawlctl::{ctl, lines, stderr_of};

const PATH: &str = "/cluster/placement";

#[test]
fn every_report_has_the_risk_that_the_support_bundle_gives() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    expect_ok(&request(at, "PUT", "/topics/orders", r#"{"partitions":3}"#));

    let output = run(ctl(at).args(["support-bundle", "-"]));
    let bundle: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let placement = &bundle["cluster"][PATH];
    let cluster: ClusterDescription =
        serde_json::from_value(placement.clone()).expect("a description");
    assert_eq!(cluster.validate(), Ok(()));
    assert!(cluster.topics.iter().any(|topic| topic.name == "orders" && topic.partitions == 3));
    let risk = cluster.risk(Failure::Third);
    assert_eq!((risk.any_partition_lost, risk.quorum_lost), (1.0, 1.0));
    assert_eq!(risk.worst_lost_partitions, cluster.partition_count());
    let mut expected = serde_json::to_value(risk).expect("JSON");
    expected["failure"] = json!("third");
    assert_eq!(placement["risks"], json!([expected]));

    let health = eventually("the risk in health", || {
        Some(get(at, "/health").json()).filter(|it| it["risks"][0]["any_partition_lost"] == 1.0)
    });
    assert_eq!(health["partitions_outside_copysets"], 0);
    let metrics = String::from_utf8(get(at, "/metrics").body).expect("valid text");
    let sample = r#"sprawl_loss_probability{failure="third",loss="partition"} 1"#;
    assert!(metrics.contains(sample), "{metrics}");
}

#[test]
fn sprawlctl_shows_the_risks_and_sets_the_number_of_copysets() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let placement =
        |flags: &str| run(ctl(at).args(["cluster", "placement"]).args(flags.split(' ')));

    let output = placement("--failed-nodes 1");
    let printed = lines(&output);
    for failure in ["third", "nodes"] {
        let is_its_row = |line: &String| line.starts_with(failure) && line.contains("100%");
        assert!(printed.iter().any(is_its_row), "{output:?}");
    }

    let output = placement("--copysets-per-node 4 --output json");
    let shown: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(shown["copysets_per_node"], 4);
    assert_eq!(shown["copysets_pending"], false, "a single node has no copysets to plan");

    for (flags, error) in [
        ("--copysets-per-node 9", "copysets_per_node: must be from 0 to 8"),
        ("--copysets-per-node 1 --failed-nodes 2", "failed_nodes: must be from 1 to"),
    ] {
        let output = placement(flags);
        assert!(!output.status.success() && stderr_of(&output).contains(error), "{output:?}");
    }
    assert_eq!(expect_ok(&get(at, PATH))["copysets_per_node"], 4);
}

mod multi_node {
    use crate::health::{finding, wait_for_finding};
    use crate::http::{expect_ok, get, request};
    use crate::nodes::{Nodes, all_healthy, has_voters};
    use crate::process::eventually;

    #[test]
    fn health_names_the_partitions_of_a_lost_node_and_the_next_command() {
        let mut nodes = Nodes::new(3);
        nodes.start_all(&[0, 1, 2]);
        nodes.wait_for("three voters", |status| all_healthy(status, 3) && has_voters(status, 3));
        nodes.wait_for_voter_change(3);
        expect_ok(&request(&nodes.node(0).address, "PUT", "/topics/t", r#"{"replication":1}"#));
        let name = eventually("the topic's node", || nodes.owners().remove("t"));
        let owner = nodes.index_of(&name.as_str().into());
        let at = nodes.node((owner + 1) % 3).address.clone();
        assert_eq!(finding(&at, "partitions_stranded"), None);

        nodes.kill(owner);
        let command = format!("`sprawlctl cluster decommission --at-once {name}`");
        let found = wait_for_finding(&at, "partitions_stranded", &command);
        assert!(found["detail"].to_string().contains("t/0"), "{found}");
        assert_eq!(found["status"], "critical");
        let topic = expect_ok(&get(&at, "/topics/t"));
        assert!(topic["partitions"][0]["leader"].is_null(), "{topic}");

        let path = format!("/cluster/nodes/{name}/decommission?at_once=true");
        eventually("the decommission", || {
            (request(&at, "POST", &path, "").status == 200).then_some(())
        });
        wait_for_finding(&at, "partitions_lost", "`sprawlctl topics delete t`");
        assert_eq!(finding(&at, "partitions_stranded"), None);
    }
}
