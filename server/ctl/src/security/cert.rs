//! `sprawlctl security cert`: issues or renews the certificates of a node or a client.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::json;
use sprawl_io::tls::{self, CertificateInfo};
use sprawl_server_formats::duration::rfc3339;

use super::authority::{self, API_CA, Authority, PEER_CA};
use super::files;
use super::names::{self, NodeSpec};
use crate::output::{self, Format};

/// The arguments of `security cert`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("subject").required(true))]
pub(crate) struct Arguments {
    /// The directory that `security init` wrote
    #[arg(long, value_name = "DIR", default_value = super::DEFAULT_DIR)]
    dir: PathBuf,
    /// The node, with its DNS names and IP addresses [default hosts: those it has now]
    #[arg(long, group = "subject", value_name = "NAME[=HOST,...]", value_parser = names::node)]
    node: Option<NodeSpec>,
    /// The client, which authenticates as the principal cert:NAME
    #[arg(long, group = "subject", value_name = "NAME", value_parser = names::name)]
    client: Option<String>,
    /// The time until the certificate expires; it never outlasts the CA
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = names::validity)]
    valid_for: Duration,
    /// Replace the existing certificate and key
    #[arg(long)]
    renew: bool,
}

/// Writes the certificates and their keys, and prints their paths.
pub(super) fn cert(arguments: &Arguments, format: Format) -> anyhow::Result<()> {
    let Arguments { dir, node, client, valid_for, renew } = arguments;
    let api_ca = Authority::load(dir, API_CA)?;
    let (issued, next) = match (node, client) {
        (Some(node), _) => {
            let peer_ca = Authority::load(dir, PEER_CA)?;
            let node = with_hosts(dir, node)?;
            let next =
                "a node loads these files without a restart, if its configuration names them";
            (authority::issue_node(&api_ca, &peer_ca, &node, *valid_for)?, next.to_owned())
        }
        (None, Some(name)) => {
            let next = format!("to grant access, add cert:{name} to the members of a role");
            (api_ca.issue_client(name, *valid_for)?, next)
        }
        (None, None) => bail!("give --node or --client"),
    };
    if *renew {
        files::replace(dir, &issued.files)?;
    } else {
        files::create(dir, &issued.files, "add --renew to replace it")?;
    }
    let paths = issued.files.iter().map(|file| dir.join(&file.path).display().to_string());
    let paths = paths.collect::<Vec<_>>();
    let expires = rfc3339(issued.expires);
    output::line(&match format {
        Format::Json => json!({ "files": paths, "expires_at": expires }).to_string(),
        Format::Text => format!("wrote {}\nvalid until {expires}; {next}", paths.join("\nwrote ")),
    })
}

/// Fills in the hosts of the node's present certificate, unless hosts are given.
fn with_hosts(dir: &Path, node: &NodeSpec) -> anyhow::Result<NodeSpec> {
    if !node.hosts.is_empty() {
        return Ok(node.clone());
    }
    let name = &node.name;
    let remedy = || format!("give the hosts of a new node, as in --node {name}=HOST");
    let path = dir.join(authority::node_folder(name)).join("api.crt");
    let chain = tls::read_certificates(&path).with_context(remedy)?;
    let info = chain.first().and_then(|leaf| CertificateInfo::of(leaf)).with_context(remedy)?;
    Ok(NodeSpec { name: name.clone(), hosts: info.hosts })
}
