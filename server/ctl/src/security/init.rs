//! `sprawlctl security init`: writes everything that a secure node or cluster needs.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use sprawl_core::cluster::bootstrap::SEEDS_MAX;
use toml::Value;

use super::authority::{self, API_CA, Authority, PEER_CA};
use super::files::{self, NewFile, shell_word};
use super::names::{self, NodeSpec};
use crate::output::{self, Format};
use crate::random;

/// The peer port of the first node on a machine. Further nodes take the following ports.
const PEER_PORT: usize = 7946;
/// The API port of the first node on a machine.
const HTTP_PORT: usize = 9070;
/// Maximum number of nodes, at which the two port ranges still do not overlap.
const NODES_MAX: usize = 1_000;
/// The name of the files of the single node that is set up by default.
const DEFAULT_NAME: &str = "sprawl";
const CLUSTER_KEY: &str = "cluster.key";
const ADMIN_TOKEN: &str = "admin.token";
const ROOT_KEY: &str = "root.key";
const ENVIRONMENT: &str = "sprawlctl.env";

/// The arguments of `security init`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The directory to write to; no file in it is overwritten
    #[arg(long, value_name = "DIR", default_value = super::DEFAULT_DIR)]
    dir: PathBuf,
    /// A node, with its DNS names and IP addresses; repeatable [default: one node on localhost]
    #[arg(long, value_name = "NAME=HOST,...", value_parser = names::node)]
    node: Vec<NodeSpec>,
    /// Also write a root key, and turn on encryption at rest
    #[arg(long)]
    encrypt: bool,
    /// The directory in which the nodes will find these files [default: the full path of --dir]
    #[arg(long, value_name = "DIR")]
    install_dir: Option<PathBuf>,
    /// The time until the node certificates expire
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = names::validity)]
    valid_for: Duration,
}

/// A node with its addresses.
struct PlannedNode {
    spec: NodeSpec,
    /// The advertised host.
    host: String,
    /// The number of earlier nodes on the same machine.
    port_offset: usize,
}

/// Writes the files, and prints the next commands.
pub(super) fn init(arguments: &Arguments, format: Format) -> anyhow::Result<()> {
    let nodes = plan(&arguments.node)?;
    let dir = absolute(&arguments.dir)?;
    let installed = absolute(arguments.install_dir.as_ref().unwrap_or(&arguments.dir))?;
    let (api_ca, mut all) = Authority::generate(API_CA)?;
    let (peer_ca, peer_ca_files) = Authority::generate(PEER_CA)?;
    all.extend(peer_ca_files);
    let token = random::secret()?;
    all.push(NewFile::secret(ADMIN_TOKEN, format!("{token}\n")));
    for key in [CLUSTER_KEY].into_iter().chain(arguments.encrypt.then_some(ROOT_KEY)) {
        all.push(NewFile::secret(key, format!("{}\n", random::secret()?)));
    }
    let urls: Vec<String> =
        nodes.iter().map(|node| format!("https://{}", node.address(HTTP_PORT))).collect();
    let variables = [
        ("SPRAWL_NODES", urls.join(",")),
        ("SPRAWL_CA_CERT", format!("{dir}/{API_CA}.crt")),
        ("SPRAWL_TOKEN", token),
    ];
    let exports = variables.map(|(name, value)| format!("export {name}={}\n", shell_word(&value)));
    all.push(NewFile::secret(ENVIRONMENT, exports.concat()));
    for node in &nodes {
        all.extend(
            authority::issue_node(&api_ca, &peer_ca, &node.spec, arguments.valid_for)?.files,
        );
        let text = configuration(node, &nodes, &installed, arguments);
        all.push(NewFile::public(node.config_file(), text));
    }
    // In a directory that has other files too, this would hide those from Git.
    if !Path::new(&dir).exists() {
        all.push(NewFile::public(".gitignore", "*\n".to_owned()));
    }
    let remedy = "choose another --dir, or add a node with `sprawlctl security cert`";
    files::create(Path::new(&dir), &all, remedy)?;
    output::line(&match format {
        Format::Text => instructions(&nodes, &dir, &installed, arguments.encrypt),
        Format::Json => {
            let nodes = nodes.iter().zip(urls).map(|(node, url)| {
                let config = format!("{dir}/{}", node.config_file());
                json!({ "name": node.spec.name, "url": url, "config": config })
            });
            let files: Vec<&str> = all.iter().map(|file| file.path.as_str()).collect();
            json!({ "dir": dir, "nodes": nodes.collect::<Vec<_>>(), "files": files }).to_string()
        }
    })
}

/// Checks the nodes, and gives those that share a machine different ports.
fn plan(given: &[NodeSpec]) -> anyhow::Result<Vec<PlannedNode>> {
    ensure!(given.len() <= NODES_MAX, "at most {NODES_MAX} nodes can be set up at once");
    let default = [NodeSpec { name: DEFAULT_NAME.to_owned(), hosts: vec!["localhost".to_owned()] }];
    let mut nodes: Vec<PlannedNode> = Vec::new();
    for spec in if given.is_empty() { &default[..] } else { given } {
        let name = &spec.name;
        let host = spec.hosts.first();
        let host = host.with_context(|| format!("give a host for the node: --node {name}=HOST"))?;
        let host = if host == "localhost" { "127.0.0.1" } else { host.as_str() };
        let is_new = nodes.iter().all(|node| !node.spec.name.eq_ignore_ascii_case(name));
        ensure!(is_new, "the node name {name} is given twice");
        ensure!(
            nodes.iter().all(|node| is_loopback(&node.host) == is_loopback(host)),
            "nodes on other machines cannot reach a node on localhost; give each node a host that \
             all can reach"
        );
        let port_offset =
            nodes.iter().filter(|node| node.host == host || is_loopback(host)).count();
        nodes.push(PlannedNode { spec: spec.clone(), host: host.to_owned(), port_offset });
    }
    Ok(nodes)
}

impl PlannedNode {
    fn address(&self, first_port: usize) -> String {
        let host = &self.host;
        let port = first_port + self.port_offset;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    fn config_file(&self) -> String {
        format!("{}.toml", self.spec.name)
    }
}

fn is_loopback(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn absolute(dir: &Path) -> anyhow::Result<String> {
    let full = std::path::absolute(dir).with_context(|| format!("cannot resolve {dir:?}"))?;
    let text = full.to_str().with_context(|| format!("the path {full:?} is not UTF-8"))?;
    Ok(if text == "/" { text } else { text.trim_end_matches('/') }.to_owned())
}

/// Renders the configuration file of `node`, whose files are in `dir`.
fn configuration(
    node: &PlannedNode,
    all: &[PlannedNode],
    dir: &str,
    arguments: &Arguments,
) -> String {
    let text = |key: &str, value: &str| format!("{key} = {}\n", Value::from(value));
    let file = |key: &str, name: &str| text(key, &format!("{dir}/{name}"));
    let own = authority::node_folder(&node.spec.name);
    let mut lines = vec!["# Written by `sprawlctl security init`.\n\n".to_owned()];
    // The default node has no name, so that it can open an existing data directory.
    if !arguments.node.is_empty() {
        lines.push(text("node_id", &node.spec.name));
    }
    if is_loopback(&node.host) {
        lines.push(text("bind_addr", &node.host));
    } else {
        lines.push(text("bind_addr", if node.host.contains(':') { "::" } else { "0.0.0.0" }));
        lines.push(text("advertise_addr", &node.host));
    }
    lines.push(format!("bind_port = {}\n", PEER_PORT + node.port_offset));
    lines.push(format!("http_port = {}\n", HTTP_PORT + node.port_offset));
    if all.len() > 1 {
        let seeds = all.iter().take(SEEDS_MAX).map(|seed| seed.address(PEER_PORT));
        lines.push(format!("seeds = {}\n", Value::from(seeds.collect::<Vec<_>>())));
    }
    lines.extend([
        "\n# Clients use TLS, and authenticate with a token, a password or a certificate.\n".into(),
        file("tls_cert", &format!("{own}/api.crt")),
        file("tls_key", &format!("{own}/api.key")),
        file("tls_client_ca", &format!("{API_CA}.crt")),
        text("tls_client_auth", "optional"),
        file("admin_token_file", ADMIN_TOKEN),
        "\n# Nodes use mutual TLS and the cluster key.\n".into(),
        file("peer_tls_cert", &format!("{own}/peer.crt")),
        file("peer_tls_key", &format!("{own}/peer.key")),
        file("peer_tls_ca", &format!("{PEER_CA}.crt")),
        file("cluster_key_file", CLUSTER_KEY),
    ]);
    if arguments.encrypt {
        lines.push("\n# Stored data is encrypted, and cannot be read without this key.\n".into());
        lines.push(file("encryption_key_file", ROOT_KEY));
    }
    lines.concat()
}

fn instructions(nodes: &[PlannedNode], dir: &str, installed: &str, encrypts: bool) -> String {
    let mut lines = vec![format!("wrote certificates, keys and configuration to {dir}")];
    if dir != installed || nodes.iter().any(|node| !is_loopback(&node.host)) {
        let root_key = if encrypts { format!(" {ROOT_KEY}") } else { String::new() };
        lines.push(format!(
            "\nCopy these to {installed} on the machine of each node NAME:\n  NAME.toml \
             nodes/NAME/ {API_CA}.crt {PEER_CA}.crt {CLUSTER_KEY} {ADMIN_TOKEN}{root_key}"
        ));
    }
    lines.push(format!("\nStart {}:", if nodes.len() == 1 { "the node" } else { "the nodes" }));
    lines.extend(nodes.iter().map(|node| {
        format!("  sprawl --config {}", shell_word(&format!("{installed}/{}", node.config_file())))
    }));
    let environment = shell_word(&format!("{dir}/{ENVIRONMENT}"));
    lines.push(format!("\nConnect as the administrator:\n  . {environment}\n  sprawlctl status"));
    lines.push(format!(
        "\nKeep {API_CA}.key and {PEER_CA}.key private. Only `sprawlctl security cert` needs them."
    ));
    if encrypts {
        lines.push(format!("Back up {ROOT_KEY}. Without it, no stored message can be read."));
    }
    lines.join("\n")
}
