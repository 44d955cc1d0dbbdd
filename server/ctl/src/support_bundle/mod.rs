//! `sprawlctl support-bundle`: writes the state of a cluster to one file, without secrets.

mod redact;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use serde_json::{Map, Value, json};
use sprawl_server_formats::duration;

use crate::client::Client;
use crate::models;
use crate::output::{self, Format, plain};
use crate::security::files::{self, NewFile};

/// The endpoints on which nodes can differ. None returns messages, credentials or audit events.
const NODE_PATHS: &[&str] = &[
    "/status",
    "/status/config",
    "/health",
    "/health/membership",
    "/cluster/status",
    "/metrics?format=json",
    "/store",
    "/store/damage",
];
/// The endpoints that one node answers for the cluster.
const CLUSTER_PATHS: &[&str] = &[
    "/topics",
    "/dht",
    "/cluster/placement",
    "/subscriptions",
    "/consumer-groups",
    "/offsets",
    "/quotas",
    "/jobs",
    "/connectors",
    "/mirrors",
    "/backup-operations",
    "/health/metrics",
    "/warnings",
    "/ai/anomalies",
    "/ai/recommendations",
];

/// The arguments of `support-bundle`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The file to create, or - for standard output [default: sprawl-support-TIME.json]
    file: Option<PathBuf>,
}

/// The redacted answers of one node.
#[derive(Default)]
struct Answers {
    bodies: Map<String, Value>,
    missing: Vec<String>,
}

/// Writes what the nodes answer. Returns whether nothing is missing.
pub(crate) async fn run(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let time = duration::rfc3339(duration::wall_now());
    let answers = join_all(client.nodes().iter().map(|it| collect(client, it, NODE_PATHS))).await;
    let mut missing: Vec<String> = answers.iter().flat_map(|it| it.missing.clone()).collect();
    let by_node = || client.nodes().iter().zip(&answers);
    let reached = by_node().filter(|(_, it)| !it.bodies.is_empty());
    let Some((best, own)) = reached.min_by_key(|(_, it)| it.missing.len()) else {
        bail!("{}", missing.join("; "));
    };
    let cluster = collect(client, best, CLUSTER_PATHS).await;
    missing.extend(cluster.missing);
    missing.iter().for_each(|why| output::warn(why));
    let status = own.bodies.get("/status").map(models::NodeStatus::read).unwrap_or_default();
    if status.cluster_members.len() > answers.len() {
        let all: Vec<_> =
            status.cluster_members.iter().map(|member| &member.http_address).collect();
        output::warn(&format!("to include every node's own state, pass -n {}", plain(&all)));
    }
    let nodes: Map<String, Value> =
        by_node().map(|(node, it)| (node.clone(), it.bodies.clone().into())).collect();
    let bundle =
        json!({"created_at": time, "nodes": nodes, "cluster": cluster.bodies, "missing": missing});
    let default = || format!("sprawl-support-{}.json", time.replace(['-', ':'], "")).into();
    write(&bundle, &arguments.file.unwrap_or_else(default), format)?;
    Ok(missing.is_empty())
}

async fn collect(client: &Client, node: &str, paths: &[&str]) -> Answers {
    let mut answers = Answers::default();
    for path in paths {
        match client.request_once(node, Method::GET, path, None, Duration::ZERO).await {
            // An unhealthy node sends its findings with an error status.
            Ok(mut it)
                if it.status.is_success() || models::Health::read(&it.body).findings.is_some() =>
            {
                redact::response(&mut it.body);
                answers.bodies.insert((*path).to_owned(), it.body);
            }
            Ok(response) => {
                let why = redact::urls(&response.detail());
                answers.missing.push(format!("{node}{path}: {why}"));
                if response.status == StatusCode::UNAUTHORIZED {
                    break;
                }
            }
            Err(error) => {
                answers.missing.push(error.to_string());
                break;
            }
        }
    }
    answers
}

fn write(bundle: &Value, file: &Path, format: Format) -> anyhow::Result<()> {
    if file == Path::new("-") {
        return output::result(bundle, &format!("{bundle:#}"), format);
    }
    let name = file.to_str().context("the file name is not UTF-8")?;
    let content = NewFile::secret(name, format!("{bundle:#}\n"));
    files::create(Path::new("."), &[content], "name another file")?;
    let result = json!({"file": name, "missing": bundle["missing"]});
    output::result(&result, &format!("wrote {name}"), format)
}
