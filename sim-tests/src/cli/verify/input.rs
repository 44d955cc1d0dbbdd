//! Reads the description of a real cluster, from a file or through `sprawlctl`.
//!
//! The simulator's network is not real, so it cannot ask a node itself. `sprawlctl` also has the
//! user's profiles, tokens and certificates.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, anyhow, bail};
use serde_json::Value;
use sprawl_core::cluster::metadata::NODES_MAX;
use sprawl_core::cluster::placement::{COPYSETS_PER_NODE_MAX, OWNERS_MAX};
use sprawl_core::cluster::risk::ClusterDescription;
use sprawl_server_formats::text;

use super::wording::plain;

const SPRAWLCTL: &str = "sprawlctl";
/// The endpoint that describes a cluster, and its key in a support bundle.
const ENDPOINT: &str = "/cluster/placement";
/// The size of the largest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Reads a support bundle or a saved response of the endpoint. The path `-` is standard input.
pub(super) fn read_file(path: &Path) -> anyhow::Result<ClusterDescription> {
    let name = plain(&path.to_string_lossy());
    let bytes = if path == Path::new("-") {
        read_all(io::stdin())
    } else {
        File::open(path).and_then(read_all)
    };
    let bytes = bytes.with_context(|| format!("cannot read {name}"))?;
    parse(&bytes).with_context(|| format!("cannot verify {name}"))
}

/// Asks a running cluster. Without an address and a profile, `sprawlctl` chooses it as usual.
pub(super) fn ask_cluster(
    address: Option<&str>,
    profile: Option<&str>,
) -> anyhow::Result<ClusterDescription> {
    run_sprawlctl(&find_sprawlctl(), &arguments(address, profile))
}

fn read_all(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is larger than 1 GiB"));
    }
    Ok(bytes)
}

/// Prefers the program beside the simulator, which is of the same release, to that on the path.
fn find_sprawlctl() -> PathBuf {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(SPRAWLCTL));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from(SPRAWLCTL))
}

fn arguments(address: Option<&str>, profile: Option<&str>) -> Vec<String> {
    let mut arguments = Vec::from(["cluster", "placement", "--output=json"].map(String::from));
    arguments.extend(address.map(|address| format!("--nodes={address}")));
    arguments.extend(profile.map(|profile| format!("--profile={profile}")));
    arguments
}

/// The errors do not repeat the address, which may contain a password.
fn run_sprawlctl(program: &Path, arguments: &[String]) -> anyhow::Result<ClusterDescription> {
    let output = Command::new(program).args(arguments).stderr(Stdio::inherit()).output().context(
        "--cluster needs sprawlctl, beside this program or on the PATH, but it did not start",
    )?;
    if !output.status.success() {
        bail!(
            "`sprawlctl cluster placement` failed; check the address and the credentials, and that \
             sprawlctl and the nodes are newer than release 0.3.0"
        );
    }
    parse(&output.stdout).context("cannot verify the response of the node")
}

fn parse(bytes: &[u8]) -> anyhow::Result<ClusterDescription> {
    let content = text::utf8(bytes).map_err(anyhow::Error::msg)?;
    let document: Value = serde_json::from_str(content).context("it is not JSON")?;
    let parsed: Result<ClusterDescription, _> =
        serde_path_to_error::deserialize(placement_in(&document)?);
    let cluster =
        parsed.map_err(|error| anyhow!("invalid placement: {}", plain(&error.to_string())))?;
    check(&cluster).context("invalid placement")?;
    Ok(cluster)
}

/// Finds the response of the endpoint: the document itself, or a part of a support bundle.
fn placement_in(document: &Value) -> anyhow::Result<&Value> {
    if document.get("replica_sets").is_some() {
        return Ok(document);
    }
    if document.get("created_at").is_none() || !document["cluster"].is_object() {
        bail!(
            "it is neither a support bundle nor the output of `sprawlctl cluster placement -o json`"
        );
    }
    if let Some(placement) = document["cluster"].get(ENDPOINT) {
        return Ok(placement);
    }
    let mut missing = document["missing"].as_array().into_iter().flatten();
    match missing.find_map(|why| why.as_str().filter(|why| why.contains(ENDPOINT))) {
        Some(why) => Err(anyhow!("the bundle lacks the placement: {}", plain(why))),
        None => Err(anyhow!(
            "the bundle lacks the placement, which sprawlctl and the nodes report only after \
             release 0.3.0; make a new bundle, or describe the cluster with --zone-sizes"
        )),
    }
}

/// Rejects what no node would report.
fn check(cluster: &ClusterDescription) -> anyhow::Result<()> {
    cluster.validate()?;
    let nodes = cluster.nodes.len();
    if !(1..=NODES_MAX).contains(&nodes) {
        bail!("it lists {nodes} nodes; a cluster has 1 to {NODES_MAX}");
    }
    // The quorum would seem to be safe from any failure.
    if !cluster.nodes.iter().any(|node| node.voter) {
        bail!("it lists no voter; ask a node that has joined its cluster");
    }
    if cluster.copysets_per_node > COPYSETS_PER_NODE_MAX {
        bail!("it has more than {COPYSETS_PER_NODE_MAX} copysets per node");
    }
    for topic in &cluster.topics {
        let replication = topic.replication;
        let min_in_sync = topic.min_in_sync;
        if replication as usize > OWNERS_MAX || !(1..=replication).contains(&min_in_sync) {
            let name = plain(&topic.name);
            bail!("topic \"{name}\" has {replication} replicas and a minimum ISR of {min_in_sync}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn placement() -> Value {
        json!({
            "copysets_per_node": 2,
            "partitions_outside_copysets": 0,
            "risks": [],
            "nodes": [{"name": "n0", "zone": "a", "capacity": 100, "voter": true, "up": true}],
            "topics": [{"name": "orders", "replication": 1, "min_in_sync": 1, "partitions": 4}],
            "replica_sets": [{"nodes": [0], "partitions": 4, "coordinators": 0, "bytes": null}],
        })
    }

    fn bundle(cluster: &Value, missing: &[&str]) -> String {
        json!({"created_at": "", "nodes": {}, "cluster": cluster, "missing": missing}).to_string()
    }

    fn error_of(content: &str) -> String {
        format!("{:#}", parse(content.as_bytes()).expect_err(content))
    }

    #[test]
    fn bundle_and_saved_response_describe_the_same_cluster() {
        let saved = parse(format!("\u{feff}{}", placement()).as_bytes()).expect("a placement");
        assert_eq!(saved.partition_count(), 4);
        let bundled = bundle(&json!({"/cluster/placement": placement()}), &[]);
        assert_eq!(parse(bundled.as_bytes()).expect("a bundle"), saved);
    }

    #[test]
    fn other_content_is_explained() {
        let refused = "http://a/cluster/placement: \u{1b}forbidden";
        for (content, expected) in [
            (String::new(), "it is not JSON"),
            ("FAILURE  NODES".to_owned(), "it is not JSON"),
            ("{\0}\0".to_owned(), "UTF-16"),
            ("[1]".to_owned(), "neither a support bundle"),
            (bundle(&json!({"/topics": []}), &[]), "after release 0.3.0"),
            (bundle(&json!({}), &[refused]), r"placement: \u{1b}forbidden"),
        ] {
            let error = error_of(&content);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn impossible_cluster_is_refused() {
        for (field, value, expected) in [
            ("/nodes/0/up", json!("yes"), "nodes[0].up"),
            ("/nodes/0/voter", json!(false), "no voter"),
            ("/replica_sets/0/nodes", json!([1]), "a node that is not listed"),
            ("/topics/0/replication", json!(0), "\"orders\" has 0 replicas"),
            ("/copysets_per_node", json!(1_000), "copysets per node"),
        ] {
            let mut document = placement();
            *document.pointer_mut(field).expect("the field exists") = value;
            let error = error_of(&document.to_string());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn sprawlctl_gets_the_address_and_its_failure_is_reported() {
        let given = arguments(Some("https://a:9070"), Some("prod"));
        assert_eq!(given[3..], ["--nodes=https://a:9070", "--profile=prod"]);
        for (program, expected) in [("/no/such/program", "did not start"), ("false", "failed")] {
            let error = run_sprawlctl(Path::new(program), &[]).expect_err(program);
            assert!(error.to_string().contains(expected), "{error}");
        }
        let printed = run_sprawlctl(Path::new("echo"), &[placement().to_string()]);
        assert_eq!(printed.expect("a placement").nodes.len(), 1);
    }
}
