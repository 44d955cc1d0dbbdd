//! The metrics history: cluster-wide responses, restarts, Prometheus series and invalid queries.

use std::process::Command;

use serde_json::{Value, json};

use crate::failover::{start_cluster, wait_until_healthy};
use crate::http::{get, request};
use crate::nodes::Nodes;
use crate::process::{Node, eventually};

#[track_caller]
fn post(node: &Node, path: &str, body: &Value) -> Value {
    let reply = request(&node.address, "POST", path, &body.to_string());
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()
}

fn publish(node: &Node, topic: &str, count: usize) {
    for _ in 0..count {
        post(node, "/publish", &json!({"topic": topic, "payload": "x"}));
    }
}

/// Polls `/health/metrics` until `condition` holds.
fn wait_for(node: &Node, query: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let reply = get(&node.address, &format!("/health/metrics?{query}"));
        (reply.status == 200).then(|| reply.json()).filter(&condition)
    })
}

/// Whether a series of seconds adds up to about `count`. A sample is not exactly one second long.
fn adds_up_to(metrics: &Value, series: &str, count: f64) -> bool {
    let values = metrics["history"]["series"][series].as_array().expect("a series");
    let total: f64 = values.iter().filter_map(Value::as_f64).sum();
    (0.6 * count..1.6 * count).contains(&total)
}

/// Waits for the first sample, whose length varies.
fn wait_for_sample(node: &Node) -> Value {
    wait_for(node, "", "a sample of each node", |metrics| metrics["partial"] == false)
}

#[test]
fn partitions_and_parts_of_a_host_have_a_history() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(&folder.path().join("data"));
    let own = wait_for_sample(&node)["nodes"][0].clone();
    publish(&node, "orders", 1);
    let topic = wait_for(&node, "topic=orders", "an active partition", |metrics| {
        metrics["topics"][0]["partitions"][0].is_object()
    });
    let number = &topic["topics"][0]["partitions"][0]["partition"];
    wait_for(&node, &format!("topic=orders&partition={number}"), "its history", |metrics| {
        adds_up_to(metrics, "message_rate", 1.0)
    });
    let name = own["node"].as_str().expect("a name");
    for (selector, part, series) in [
        ("core", Some("0"), "cpu"),
        ("mount", own["disks"][0]["mount"].as_str(), "disk"),
        ("interface", own["interfaces"][0]["name"].as_str(), "input_byte_rate"),
    ] {
        // A container may list no file system or interface.
        let Some(part) = part else { continue };
        wait_for(&node, &format!("node={name}&{selector}={part}"), selector, |metrics| {
            let values = metrics["history"]["series"][series].as_array();
            values.into_iter().flatten().any(Value::is_number)
        });
    }
    for (query, status, detail) in [
        ("topic=orders&partition=99999", 404, "no partition 99999"),
        ("core=65535", 404, "no core 65535"),
        ("mount=absent", 404, "no mount point 'absent'"),
        ("interface=absent", 404, "no interface 'absent'"),
        ("peer=absent", 404, "no node 'absent'"),
    ] {
        let reply = get(&node.address, &format!("/health/metrics?node={name}&{query}"));
        let problem = reply.json();
        assert_eq!(reply.status, status, "{query}: {problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains(detail)), "{problem}");
    }
}

#[test]
fn node_measures_itself_and_keeps_internal_writes_apart() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start_with(&folder.path().join("data"), &["--cpu-allowance", "250m"]);
    wait_for_sample(&node);
    post(&node, "/subscribe", &json!({"group": "billing", "topics": ["orders"]}));
    publish(&node, "orders", 7);
    eventually("the group's state is counted apart from the messages", || {
        let text = String::from_utf8(get(&node.address, "/metrics").body).expect("UTF-8");
        let count = |origin: &str| {
            let name = format!("sprawl_appended_messages_total{{origin=\"{origin}\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok())
        };
        (count("client") == Some(7) && count("internal") > Some(0)).then_some(())
    });
    let metrics = wait_for(&node, "", "the CPU and traffic of these requests", |metrics| {
        let own = &metrics["nodes"][0];
        let cores = own["process"]["cpu_used_cores"].as_f64().filter(|cores| *cores > 0.0);
        let matches = |(cores, cpu): (f64, f64)| ((400.0 * cores).min(100.0) - cpu).abs() < 0.01;
        cores.zip(own["cpu"].as_f64()).is_some_and(matches) && own["network"].as_f64() > Some(0.0)
    });
    let own = &metrics["nodes"][0];
    assert_eq!(own["packets"][0]["interface"], own["interfaces"][0]["name"]);
    #[cfg(target_os = "linux")]
    assert!(own["tcp"]["states"]["listen"].as_u64() > Some(0), "{own}");
}

#[test]
fn disk_use_agrees_with_df_and_memory_use_is_within_its_total() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(&folder.path().join("data"));
    let metric = |name: &str| -> f64 {
        let text = String::from_utf8(get(&node.address, "/metrics").body).expect("UTF-8");
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.expect("the metric exists").parse().expect("a number")
    };
    // Other tests write to the same file system between the two readings.
    eventually("the percentage of df", || {
        let output = Command::new("df").arg("-P").arg(folder.path()).output().expect("df runs");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let percent = text.split_whitespace().find_map(|word| word.strip_suffix('%'));
        let percent: f64 = percent.expect("a percentage").parse().expect("a number");
        let free = metric("sprawl_disk_available_bytes") / metric("sprawl_disk_total_bytes");
        // df rounds up.
        ((100.0 * (1.0 - free) - percent).abs() <= 1.0).then_some(())
    });
    let used = metric("sprawl_host_memory_used_bytes");
    assert!(used > 0.0 && used <= metric("sprawl_host_memory_total_bytes"), "{used}");
}

#[test]
fn backlog_follows_publishes_and_acknowledgements() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(&folder.path().join("data"));
    post(&node, "/subscribe", &json!({"id": "billing", "topics": ["orders"], "from": "earliest"}));
    publish(&node, "orders", 5);
    let wait_for_backlog = |count: u64| {
        wait_for(&node, "subscription=billing", "the backlog", |metrics| {
            metrics["subscriptions"][0]["backlog"] == count
                && metrics["cluster"]["backlog"] == count
        })
    };
    wait_for_backlog(5);
    let pulled = get(&node.address, "/subscriptions/billing/messages?max=1&wait=5s").json();
    post(
        &node,
        "/subscriptions/billing/ack",
        &json!({"tokens": [pulled["messages"][0]["ack_token"]]}),
    );
    wait_for_backlog(4);
    wait_for(&node, "subscription=billing", "one delivery and one acknowledgement", |metrics| {
        adds_up_to(metrics, "delivery_rate", 1.0) && adds_up_to(metrics, "ack_rate", 1.0)
    });
    assert!(request(&node.address, "DELETE", "/topics/orders", "").status < 300);
    wait_for_backlog(0);
}

#[test]
fn history_survives_a_restart_and_a_corrupt_file_is_ignored() {
    let folder = tempfile::tempdir().expect("a directory");
    let data = folder.path().join("data");
    let has_messages = |metrics: &Value| adds_up_to(metrics, "message_rate", 20.0);
    let node = Node::start(&data);
    wait_for_sample(&node);
    publish(&node, "orders", 20);
    wait_for(&node, "topic=orders", "the messages in the history", has_messages);
    assert!(node.stop().success());

    let node = Node::start(&data);
    wait_for(&node, "topic=orders", "the saved history", has_messages);
    assert!(node.stop().success());

    let file = data.join("metrics-history");
    let content = std::fs::read(&file).expect("the history is saved");
    std::fs::write(&file, &content[..content.len() - 1]).expect("the file is writable");
    let node = Node::start(&data);
    let metrics = wait_for(&node, "topic=orders", "a sample", |one| one["partial"] == false);
    assert!(!has_messages(&metrics), "{metrics}");
    assert!(node.log().contains("ignoring the saved metrics history"), "{}", node.log());
}

#[test]
fn topics_beyond_the_series_limit_share_one_label() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(&folder.path().join("data"));
    (0..110).for_each(|number| publish(&node, &format!("t{number}"), 1));
    let counts = eventually("all messages in the topic counters", || {
        let text = String::from_utf8(get(&node.address, "/metrics").body).expect("UTF-8");
        let lines = text.lines().filter(|line| line.starts_with("sprawl_topic_published_total{"));
        let counts: Vec<u64> =
            lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
        (counts.iter().sum::<u64>() >= 110).then_some(counts)
    });
    assert_eq!(counts.len(), 101);
    assert!(counts[100] >= 10, "{counts:?}");
}

#[test]
fn invalid_queries_name_the_problem() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(&folder.path().join("data"));
    assert_eq!(get(&node.address, "/health/check").json(), json!({"status": "ok"}));
    for (query, status, detail) in [
        ("resolution=5s", 422, "resolution: must be 1s, 1m or 1h"),
        ("since=soon", 400, "since: invalid duration"),
        ("limit=-1", 400, "limit:"),
        ("limit=1001", 422, "limit: 1001 exceeds"),
        ("topic=a..b", 422, "topic:"),
        ("topic=a&subscription=b", 422, "cannot be used with"),
        ("partition=0", 422, "partition: requires 'topic'"),
        ("core=0", 422, "core: requires 'node'"),
        ("node=a&core=first", 400, "core:"),
        ("node=a&core=0&mount=b", 422, "mount: cannot be used with 'core'"),
        ("node=a&peer=a", 422, "peer: must differ"),
        ("topic=absent", 404, "absent"),
        ("subscription=absent", 404, "absent"),
        ("node=absent", 404, "no node 'absent'"),
        ("step=1", 400, "unknown query parameter 'step'"),
    ] {
        let reply = get(&node.address, &format!("/health/metrics?{query}"));
        let problem = reply.json();
        assert_eq!(reply.status, status, "{query}: {problem}");
        assert!(problem["detail"].as_str().is_some_and(|text| text.contains(detail)), "{problem}");
    }
    let longest = wait_for(&node, "since=5000w", "a sample", |one| one["partial"] == false);
    let seconds = longest["history"]["series"]["cpu"].as_array().expect("a series").len();
    assert!((3_590..3_610).contains(&seconds), "{seconds} values");
}

mod multi_node {
    use super::*;

    #[test]
    fn any_node_reports_the_cluster_and_marks_a_partial_response() {
        let mut nodes = start_cluster(3);
        wait_for_sample(nodes.node(0));
        publish(nodes.node(0), "orders", 30);
        for at in 0..3 {
            let metrics =
                wait_for(nodes.node(at), "topic=orders", "each message once", |metrics| {
                    metrics["partial"] == false && adds_up_to(metrics, "message_rate", 30.0)
                });
            assert_eq!(metrics["topics"][0]["topic"], "orders");
            let reported = metrics["nodes"].as_array().expect("nodes");
            assert_eq!(reported.len(), 3, "{metrics}");
            for node in reported {
                assert!(node["memory"].as_f64() > Some(0.0), "{node}");
                assert!(node["host_cpu"].is_number(), "{node}");
                assert!(node["cpu_cores"][0].is_number(), "{node}");
                assert_eq!(node["peers"].as_array().map(Vec::len), Some(2), "{node}");
            }
        }
        wait_for(nodes.node(0), "", "peer traffic and replication", |metrics| {
            let peer = &metrics["nodes"][0]["peers"][0];
            let replicated = metrics["history"]["series"]["replica_byte_rate"].as_array();
            peer["sent_byte_rate"].as_f64() > Some(0.0)
                && peer["latency_ms"].is_number()
                && replicated.into_iter().flatten().any(|rate| rate.as_f64() > Some(0.0))
        });
        wait_for(nodes.node(0), "", "the usage of every node", |metrics| {
            (0..3).all(|at| metrics["nodes"][at]["process"]["cpu_seconds"].as_f64() > Some(0.0))
        });
        let name = nodes.name(0);
        let peer = nodes.name(1);
        wait_for(
            nodes.node(2),
            &format!("node={name}&peer={peer}"),
            "a peer's history",
            |metrics| {
                let sent = metrics["history"]["series"]["output_byte_rate"].as_array();
                sent.into_iter().flatten().any(|rate| rate.as_f64() > Some(0.0))
            },
        );
        nodes.kill(2);
        let missing = json!([nodes.name(2)]);
        let metrics = wait_for(nodes.node(0), "", "a missing node", |metrics| {
            metrics["missing_nodes"] == missing
        });
        assert_eq!(metrics["partial"], true);
        assert_eq!(metrics["nodes"].as_array().map(Vec::len), Some(2), "{metrics}");
    }

    #[test]
    fn metrics_count_bytes_between_zones_and_the_log_tells_a_failover() {
        let mut nodes = Nodes::new(3);
        let seeds = nodes.seeds.clone();
        nodes.start_together(&[0, 1], &["--seeds", &seeds, "--zone", "a"]);
        nodes.start_with(2, &["--zone", "b"]);
        wait_until_healthy(&nodes);
        nodes.wait_for_voter_change(3);
        publish(nodes.node(0), "orders", 1);
        let named = |all: &Value, at: usize| {
            let name = nodes.name(at);
            all.as_array()?.iter().find(|one| one["node"] == name.as_str()).cloned()
        };
        wait_for(nodes.node(0), "", "only the bytes to the other zone", |metrics| {
            let Some(node) = named(&metrics["nodes"], 0) else { return false };
            let sent = [1, 2].map(|to| named(&node["peers"], to)?["sent_byte_rate"].as_f64());
            sent.iter().all(|rate| *rate > Some(0.0))
                && node["cross_zone_byte_rate"].as_f64() == sent[1]
        });

        // Only the start of under-replication is logged, and a slow follower may have caused it.
        nodes.wait_for("full ISRs", |status| status["partitions"]["under_replicated"] == 0);
        let name = nodes.owners()["orders"].clone();
        let leader = nodes.index_of(&json!(name));
        let other = (leader + 1) % 3;
        let await_line = |nodes: &Nodes, message: &str, subject: &str| {
            let is_match = |line: &str| line.contains(message) && line.contains(subject);
            eventually(message, || nodes.node(other).log().lines().any(is_match).then_some(()));
        };
        nodes.kill(leader);
        await_line(&nodes, "partition leaders changed", &format!("orders/0 ({name} to "));
        await_line(&nodes, "partitions are under-replicated", &format!("orders/0 (lacks {name})"));
        nodes.start_with(leader, &["--zone", ["a", "a", "b"][leader]]);
        await_line(&nodes, "partitions are no longer under-replicated", "orders/0");
        assert!(request(&nodes.node(other).address, "DELETE", "/topics/orders", "").status < 300);
        await_line(&nodes, "deleted topics", "orders");
    }

    #[test]
    fn change_of_controller_is_logged() {
        let mut nodes = Nodes::new(3);
        nodes.start_all(&[0, 1, 2]);
        nodes.wait_for_voter_change(3);
        let logged = |nodes: &Nodes, at: usize| {
            let log = nodes.node(at).log();
            let line = log.lines().rfind(|line| line.contains("the controller changed"))?;
            (0..3).find(|one| line.contains(&format!("controller={} ", nodes.name(*one))))
        };
        let first = eventually("the first controller", || logged(&nodes, 0));
        nodes.kill(first);
        eventually("its successor", || logged(&nodes, (first + 1) % 3).filter(|one| *one != first));
    }
}
