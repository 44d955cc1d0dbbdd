//! Benchmarks batched publishing with TLS, tokens and encryption at rest against a plain node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustls::RootCertStore;
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;

use super::batches::BATCH_CONNECTIONS;
use super::connection::{Connection, Credentials, post};
use super::load::Load;
use super::node::Node;
use super::nodes::Nodes;
use super::runtime;

/// The number of times that each setup is measured. The setups take turns.
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_secs(10);
const BATCH: usize = 256;
const ADMIN_TOKEN: &str = "admin-token-of-the-benchmark";

/// The security features of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    Plain,
    TlsAndToken,
    Encrypted,
}

impl Setup {
    const ALL: [Self; 3] = [Self::Plain, Self::TlsAndToken, Self::Encrypted];

    fn title(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::TlsAndToken => "TLS and an API token",
            Self::Encrypted => "the same, encrypted at rest",
        }
    }
}

/// Prints the table.
pub(crate) fn run(folder: &Path) -> anyhow::Result<()> {
    let tls = write_keys(folder)?;
    let mut rates = Setup::ALL.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (setup, rates) in Setup::ALL.into_iter().zip(&mut rates) {
            rates.push(runtime()?.block_on(measure(folder, setup, &tls))?);
        }
    }
    rates.iter_mut().for_each(|rates| rates.sort_by(f64::total_cmp));
    println!("| setup | median, msg/s | range | ratio |\n|---|---|---|---|");
    for (setup, own) in Setup::ALL.into_iter().zip(&rates) {
        let title = setup.title();
        let median = own[ROUNDS / 2];
        let plain = rates[0][ROUNDS / 2];
        let lowest = own[0];
        let highest = own[ROUNDS - 1];
        println!("| {title} | {median:.0} | {lowest:.0}–{highest:.0} | {:.2} |", median / plain);
    }
    Ok(())
}

/// Writes a certificate, its key and a root key. Returns a client that trusts the certificate.
fn write_keys(folder: &Path) -> anyhow::Result<TlsConnector> {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    std::fs::write(folder.join("tls-cert"), issued.cert.pem())?;
    std::fs::write(folder.join("tls-key"), issued.signing_key.serialize_pem())?;
    std::fs::write(folder.join("encryption-key-file"), "0123456789abcdef".repeat(4))?;
    let mut roots = RootCertStore::empty();
    roots.add(issued.cert.der().clone())?;
    Ok(Arc::new(sprawl_io::tls::client_config(roots)).into())
}

async fn measure(folder: &Path, setup: Setup, tls: &TlsConnector) -> anyhow::Result<f64> {
    let file = |name: &str| format!("--{name}={}", folder.join(name).display());
    let mut flags =
        ["--bind-port=0", "--http-port=0", "--log-level=error"].map(String::from).to_vec();
    if setup != Setup::Plain {
        flags.extend([file("tls-cert"), file("tls-key"), format!("--admin-token={ADMIN_TOKEN}")]);
    }
    if setup == Setup::Encrypted {
        flags.push(file("encryption-key-file"));
    }
    let data = tempfile::tempdir_in(folder)?;
    let node =
        Node::start_with(data.path(), &flags.iter().map(String::as_str).collect::<Vec<_>>())?;
    let mut nodes = Nodes::at(std::slice::from_ref(&node.address));
    if setup != Setup::Plain {
        nodes.credentials = Some(create_publisher(&node, tls).await?);
    }
    Load::of(BATCH_CONNECTIONS, BATCH).publish_to(&nodes, ROUND_TIME).await
}

/// Creates an API token that may create topics and publish to them.
async fn create_publisher(node: &Node, tls: &TlsConnector) -> anyhow::Result<Credentials> {
    let admin = Credentials { tls: tls.clone(), token: ADMIN_TOKEN.to_owned() };
    let mut connection = Connection::open_secure(&node.address, &admin).await?;
    let grants = [json!({"actions": ["publish", "manage"], "topics": ["*"]})];
    let mut created = Value::Null;
    for (path, body) in [
        ("/auth/roles", json!({"name": "publisher", "grants": grants})),
        ("/auth/tokens", json!({"name": "publisher", "roles": ["publisher"]})),
    ] {
        let response = connection.send(&post(path, body.to_string().as_bytes())).await?;
        created = serde_json::from_slice(response.body)?;
        ensure!(response.status == 201, "POST {path} failed: {created}");
    }
    let token = created["token"].as_str().context("the response has no token")?.to_owned();
    Ok(Credentials { token, ..admin })
}
