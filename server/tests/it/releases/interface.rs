//! Lists the routes, schemas and metrics of a running cluster, one fact per line.

use std::collections::BTreeSet;

use super::{binary, openapi};
use crate::http::{get, request};
use crate::process::{Node, reserve_port};
use crate::tiering::create_store_dir;

/// Labels with a fixed set of values, which dashboards select by name.
const ENUMERATED_LABELS: [&str; 5] = ["direction", "operation", "reason", "state", "what"];

/// Starts three nodes with an archive and a subscription, which some metrics need.
pub(super) fn http_and_metrics() -> BTreeSet<String> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let archive = create_store_dir(folder.path());
    let ports = [reserve_port(), reserve_port(), reserve_port()];
    let seeds = ports.each_ref().map(|port| format!("127.0.0.1:{port}")).join(",");
    let nodes = ports.map(|port| {
        let mut command = binary("sprawl");
        command.current_dir(&folder).args(["--bind-port", &port, "--seeds", &seeds]);
        command.args(["--http-port", "0", "--health-port", "0"]);
        command.args(["--storage-type", "folder", "--archive-folder", &archive]);
        Node::launch(command, folder.path().join(format!("{port}.log")))
    });
    nodes.iter().for_each(Node::wait_until_ready);
    let address = &nodes[0].address;
    let subscribed = request(address, "POST", "/subscribe", r#"{"topics":["orders"]}"#);
    assert_eq!(subscribed.status, 200, "{}", subscribed.json());

    let document = get(address, "/openapi.json").json();
    let mut lines = openapi::flatten(&document);
    let health = nodes[0].listener("health").expect("a health port");
    for path in document["paths"].as_object().expect("a map of paths").keys() {
        lines.extend(served_methods(address, path).map(|one| format!("served {path} {one}")));
        lines.extend(served_methods(health, path).map(|one| format!("health-port {path} {one}")));
    }
    for node in &nodes {
        let body =
            String::from_utf8(get(&node.address, "/metrics").body).expect("metrics are text");
        lines.extend(body.lines().flat_map(metric_facts));
    }
    lines
}

/// Returns the methods that the router accepts for a path, including undocumented ones such as
/// HEAD. No route accepts TRACE, so no handler runs, and the response has an `Allow` header.
fn served_methods(address: &str, path: &str) -> impl Iterator<Item = String> {
    let reply = request(address, "TRACE", &path.replace(['{', '}'], ""), "");
    let methods = reply.header("allow").into_iter().flat_map(|allow| allow.split(','));
    methods.map(|method| method.trim().to_owned()).collect::<Vec<_>>().into_iter()
}

/// Returns the names, types and labels in one line of OpenMetrics text.
pub(super) fn metric_facts(line: &str) -> Vec<String> {
    if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
        return vec![format!("metric {name} is {kind}")];
    }
    let Some((series, _value)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) else {
        return Vec::new();
    };
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let mut facts = vec![format!("metric {name}")];
    for (label, value) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
        facts.push(format!("metric {name} label {label}"));
        if ENUMERATED_LABELS.contains(&label) {
            facts.push(format!("metric {name} label {label}={}", value.trim_end_matches('}')));
        }
    }
    facts
}
