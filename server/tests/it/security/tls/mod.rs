//! TLS for clients.

mod files;
mod interop;
mod reload;
mod setup;

use std::io;
use std::path::Path;
use std::process::{Command, Output};

use rcgen::date_time_ymd;
use serde_json::Value;
use tempfile::TempDir;

use super::https;
use super::pki::{Authority, Issued};
use crate::http;
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, run};

const ADMIN_TOKEN: &str = "an-admin-token-for-tests";

/// A node with a certificate from its own CA, and a plain health port.
struct TlsNode {
    node: Node,
    health: String,
    authority: Authority,
    served: Issued,
    folder: TempDir,
}

impl TlsNode {
    /// Starts a node. The flag value `CA` stands for the path of its CA.
    fn start(flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("create temp dir");
        let authority = Authority::new(folder.path(), "ca");
        let served = authority.issue("node");
        let mut sprawl = node_command(folder.path());
        sprawl.args(["--tls-cert", &served.cert, "--tls-key", &served.key]);
        sprawl.args(flags.iter().map(|flag| if *flag == "CA" { &authority.ca[..] } else { *flag }));
        let node = Node::launch(sprawl, folder.path().join("node.log"));
        let health = wait_until_ready(&node);
        Self { node, health, authority, served, folder }
    }

    fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.node.address)
    }

    /// Returns the body of a response, or the error of a refused handshake.
    fn get_as(&self, client: Option<&Issued>, path: &str) -> io::Result<String> {
        let config = https::client_config(&self.authority.ca, client);
        let reply = https::connect(&self.node.address, config).send("GET", path, b"")?;
        Ok(String::from_utf8_lossy(&reply.body).into_owned())
    }

    #[track_caller]
    fn get(&self, path: &str) -> String {
        self.get_as(None, path).expect("get a response")
    }

    fn sprawlctl(&self) -> Command {
        let mut sprawlctl = command(SPRAWLCTL);
        sprawlctl.args(["-n", &self.url(""), "--ca-cert", &self.authority.ca]);
        sprawlctl
    }

    /// Returns the findings of `/health` about certificates.
    fn findings(&self) -> Vec<Value> {
        let health = http::get(&self.health, "/health").json();
        let all = health["findings"].as_array().expect("findings").iter();
        all.filter(|finding| finding["subject"] == "certificates").cloned().collect()
    }
}

fn node_command(folder: &Path) -> Command {
    let mut sprawl = command(SPRAWL);
    sprawl.args(["--http-port", "0", "--health-port", "0", "--data-dir"]).arg(folder.join("data"));
    sprawl
}

/// Waits until the health port reports readiness, and returns its address.
fn wait_until_ready(node: &Node) -> String {
    let health = node.listener("health").expect("a health port");
    eventually("the node is ready", || {
        (http::get(health, "/health/ready").status == 200).then_some(())
    });
    health.to_owned()
}

#[track_caller]
fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Asserts that a command failed with one line that contains `wanted`.
#[track_caller]
fn assert_fails(command: &mut Command, wanted: &str) {
    let output = run(command);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{command:?}: {output:?}");
    assert!(error.contains(wanted) && error.lines().count() == 1, "{command:?}: {error}");
}

#[test]
fn tls_port_serves_beside_a_stalled_handshake_and_refuses_plain_http() {
    let tls = TlsNode::start(&[]);
    assert!(tls.node.line.contains(&format!("HTTP on {}", tls.url(""))), "{}", tls.node.line);
    // A client that stalls in its handshake delays no other.
    let mut stalled = std::net::TcpStream::connect(&tls.node.address).expect("the node listens");
    std::io::Write::write_all(&mut stalled, &[22, 3, 1]).expect("send a partial record");
    assert!(tls.get("/status").contains("node_id"));

    let plain = http::request(&tls.node.address, "PUT", "/topics/plain", "{}");
    assert_eq!(plain.status, 400);
    assert_eq!(plain.json()["detail"], "this port requires TLS; use https://");
    assert!(!tls.get("/topics").contains("plain"));
    let metrics = tls.get("/metrics");
    assert!(metrics.contains("connections_total{outcome=\"plain_rejected\"} 1\n"), "{metrics}");
    assert_eq!(tls.findings(), [] as [Value; 0]);
}

#[test]
fn mutual_tls_refuses_missing_foreign_and_expired_certificates() {
    let tls = TlsNode::start(&["--tls-client-ca", "CA"]);
    let valid = tls.authority.issue("valid");
    let foreign = Authority::new(tls.folder.path(), "other").issue("valid");
    let expired =
        tls.authority.issue_with("old", |params| params.not_after = date_time_ymd(2020, 1, 1));
    for client in [None, Some(&foreign), Some(&expired)] {
        tls.get_as(client, "/status").expect_err("the handshake fails");
    }
    eventually("the failures are counted", || {
        let metrics = tls.get_as(Some(&valid), "/metrics").expect("get a response");
        metrics.contains("connections_total{outcome=\"failed\"} 3\n").then_some(())
    });

    // In `publish`, `--key` is the message key.
    let publish = ["publish", "-t", "t", "-p", "x", "--key", "k", "--cert", &valid.cert];
    stdout(run(tls.sprawlctl().args(["--key", &valid.key]).args(publish)));
    stdout(run(tls.sprawlctl().args(publish).args(["--cert-key", &valid.key])));
    stdout(run(tls.sprawlctl().env("SPRAWL_KEY", &valid.key).args(publish)));
    let fetch = ["fetch", "-t", "t", "--output=json", "--cert", &valid.cert, "--key", &valid.key];
    assert_eq!(stdout(run(tls.sprawlctl().args(fetch))).matches(r#""key":"k""#).count(), 3);
    // The HTTP client may notice the closed connection before it reads the alert.
    eventually("sprawlctl names the missing certificate", || {
        let error = run(tls.sprawlctl().arg("status")).stderr;
        String::from_utf8_lossy(&error).contains("pass --cert and --key").then_some(())
    });
    let mut untrusting = command(SPRAWLCTL);
    assert_fails(untrusting.args(["-n", &tls.url(""), "status"]), "with --ca-cert");
    let mut plain = command(SPRAWLCTL);
    assert_fails(plain.args(["-n", &tls.node.address, "status"]), "use https://");
    let mut wrong = command(SPRAWLCTL);
    wrong.args(["-n", &tls.health, "--ca-cert", &tls.authority.ca, "status"]);
    assert_fails(&mut wrong, "does not seem to serve TLS");
}

#[test]
fn optional_mode_serves_plain_and_tls_on_one_port() {
    let tls = TlsNode::start(&[
        "--tls-mode=optional",
        "--tls-client-auth=optional",
        "--tls-client-ca",
        "CA",
    ]);
    assert_eq!(http::get(&tls.node.address, "/status").status, 200);
    assert!(tls.get("/status").contains("node_id"));
    let foreign = Authority::new(tls.folder.path(), "other").issue("client");
    assert!(tls.get_as(Some(&foreign), "/status").is_err());
}

#[test]
fn certificate_name_is_the_principal() {
    let flags = ["--tls-client-auth=optional", "--tls-client-ca", "CA", "--admin-token"];
    let tls = TlsNode::start(&[&flags[..], &[ADMIN_TOKEN]].concat());
    let workload = tls.authority.issue_with("workload", |params| {
        params.distinguished_name.remove(rcgen::DnType::CommonName);
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "example");
        let uri = "spiffe://example/billing".try_into().expect("an ASCII name");
        params.subject_alt_names.push(rcgen::SanType::URI(uri));
    });
    let named = tls.authority.issue("alice");
    for (client, principal) in [(named, "cert:alice"), (workload, "cert:spiffe://example/billing")]
    {
        let body = tls.get_as(Some(&client), "/auth/whoami").expect("get a response");
        assert!(body.contains(&format!(r#""principal":"{principal}""#)), "{body}");
    }
    assert_fails(tls.sprawlctl().arg("status"), "with --token or SPRAWL_TOKEN");
    stdout(run(tls.sprawlctl().args(["status", "--token", ADMIN_TOKEN])));
    let help = stdout(run(tls.sprawlctl().env("SPRAWL_TOKEN", ADMIN_TOKEN).arg("--help")));
    assert!(help.contains("SPRAWL_TOKEN") && !help.contains(ADMIN_TOKEN), "{help}");
}

#[test]
fn invalid_options_stop_the_start_with_one_line() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let authority = Authority::new(folder.path(), "ca");
    let Issued { cert, key } = authority.issue("node");
    let other = authority.issue("other");
    let pair = ["--tls-cert", &cert, "--tls-key", &key];
    let cases: [(&[&str], &[&str], &str); 8] = [
        (&pair[..2], &[], "--tls-cert: requires --tls-key"),
        (&[], &["--tls-client-ca", &authority.ca], "requires --tls-cert"),
        (&pair, &["--tls-client-auth", "optional"], "requires --tls-client-ca"),
        (&pair, &["--tls-mode", "off"], "must be required or optional"),
        (&pair, &["--tls-mode=optional", "--tls-client-ca", &authority.ca], "without a cert"),
        (&pair[..2], &["--tls-key", &other.key], "is not the key of the first certificate"),
        (&pair[2..], &["--tls-cert", &key], "has no certificate in PEM format"),
        (&pair, &["--tls-client-ca", "missing.crt"], "missing.crt"),
    ];
    for (common, flags, wanted) in cases {
        assert_fails(node_command(folder.path()).args(common).args(flags), wanted);
    }
    assert!(!folder.path().join("data").exists());
}

#[test]
fn unprotected_ports_and_a_shared_ca_are_warned_about() {
    let folder = tempfile::tempdir().expect("create temp dir");
    // The node warns before it opens its directory. That fails, so it never accepts a connection.
    std::fs::write(folder.path().join("file"), "").expect("write a file");
    let unusable = ["--http-port=0", "--bind-port=0", "--data-dir=file"];
    let warnings = |flags: &[&[&str]]| -> Vec<&str> {
        let mut sprawl = command(SPRAWL);
        sprawl.args(unusable).args(flags.concat()).current_dir(&folder);
        let log = String::from_utf8_lossy(&run(&mut sprawl).stderr).into_owned();
        assert!(log.contains("cannot open the data directory"), "{log}");
        let all = ["without authentication", "without TLS", "passwords", "peer port", "share a CA"];
        all.into_iter().filter(|text| log.contains(text)).collect()
    };
    let authority = Authority::new(folder.path(), "ca");
    let Issued { cert, key } = authority.issue("node");
    let everywhere = ["--bind-addr=0.0.0.0"];
    let token = ["--admin-token", ADMIN_TOKEN];
    let tls = ["--tls-cert", &cert, "--tls-key", &key];
    let peer = ["--peer-tls-cert", &cert, "--peer-tls-key", &key, "--peer-tls-ca", &authority.ca];
    let mutual = ["--tls-client-ca", &authority.ca, "--cluster-key", ADMIN_TOKEN];
    assert!(warnings(&[]).is_empty());
    assert_eq!(warnings(&[&everywhere]), ["without authentication", "without TLS", "peer port"]);
    assert_eq!(warnings(&[&everywhere, &token]), ["without TLS", "passwords"]);
    assert!(warnings(&[&everywhere, &token, &tls]).is_empty());
    assert_eq!(warnings(&[&everywhere, &tls, &peer, &mutual]), ["share a CA"]);
}
