//! TLS for clients, with curl, OpenSSL and Python as independent clients.

mod files;
mod reload;
mod setup;

use std::path::Path;
use std::process::{Command, Output};

use rcgen::date_time_ymd;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::pki::{Authority, Issued};
use crate::http;
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, run};
use crate::websocket::python;

const ADMIN_TOKEN: &str = "an-admin-token-for-tests";

/// Publishes a large message over a secure WebSocket, and receives it.
const WEBSOCKET_CLIENT: &str = r#"
import json, ssl, sys
from websockets.sync.client import connect
context = ssl.create_default_context(cafile=sys.argv[2])
with connect(f"wss://{sys.argv[1]}/subscriptions/s/ws", ssl=context, max_size=None) as ws:
    ws.send(json.dumps({"type": "publish", "topic": "w", "payload": "x" * 2000000}))
    assert json.loads(ws.recv(timeout=60))["type"] == "published"
    ws.send(json.dumps({"type": "credit", "messages": 1}))
    print(len(json.loads(ws.recv(timeout=60))["payload"]))
"#;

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

    fn curl(&self, path: &str, arguments: &[&str]) -> Output {
        let mut curl = command("curl");
        curl.args(["-sS", "--max-time", "50", "--cacert", &self.authority.ca]);
        run(curl.args(arguments).arg(self.url(path)))
    }

    fn curl_as(&self, client: &Issued, path: &str) -> Output {
        self.curl(path, &["--cert", &client.cert, "--key", &client.key])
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
    let (_, rest) = node.line.split_once("health on http://").expect("a plain health port");
    let (health, _) = rest.split_once(',').expect("more follows");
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
fn http1_http2_and_websocket_are_served_over_tls() {
    let tls = TlsNode::start(&[]);
    assert!(tls.node.line.contains(&format!("HTTP on {}", tls.url(""))), "{}", tls.node.line);
    // A client that stalls in its handshake delays no other.
    let mut stalled = std::net::TcpStream::connect(&tls.node.address).expect("the node listens");
    std::io::Write::write_all(&mut stalled, &[22, 3, 1]).expect("send a partial record");
    let body = tls.folder.path().join("body");
    std::fs::write(&body, json!({"topic": "t", "payload": "x".repeat(1 << 20)}).to_string())
        .expect("write the body");
    let data = format!("@{}", body.display());
    for (flag, wanted) in [("--http1.1", "1.1 200"), ("--http2", "2 200")] {
        let status = [flag, "-o", "/dev/null", "-w", "%{http_version} %{http_code}"];
        let publish = [&status[..], &["--data-binary", &data]].concat();
        assert_eq!(stdout(tls.curl("/publish", &publish)), wanted);
        let read = stdout(tls.curl("/topics/t/messages", &[flag]));
        let read: Value = serde_json::from_str(&read).expect("JSON");
        assert_eq!(read["messages"][0]["payload"].as_str().map(str::len), Some(1 << 20));
    }

    let plain = http::request(&tls.node.address, "PUT", "/topics/plain", "{}");
    assert_eq!(plain.status, 400);
    assert_eq!(plain.json()["detail"], "this port requires TLS; use https://");
    assert!(!stdout(tls.curl("/topics", &[])).contains("plain"));
    let metrics = stdout(tls.curl("/metrics", &[]));
    assert!(metrics.contains("connections_total{outcome=\"plain_rejected\"} 1\n"), "{metrics}");
    assert_eq!(tls.findings(), [] as [Value; 0]);

    let Some(python) = python() else {
        return println!("SKIPPED: python3 with the package websockets is missing");
    };
    stdout(tls.curl("/subscribe", &["-d", r#"{"id":"s","topics":["w"]}"#]));
    let arguments = ["-c", WEBSOCKET_CLIENT, &tls.node.address, &tls.authority.ca];
    let mut client = command(python.to_str().expect("a UTF-8 path"));
    assert_eq!(stdout(run(client.args(arguments))), "2000000\n");
}

#[test]
fn openssl_negotiates_current_versions_only() {
    if Command::new("openssl").arg("version").output().is_err() {
        return println!("SKIPPED: openssl is missing");
    }
    let tls = TlsNode::start(&[]);
    let connect = |ca: &str, version: &str| {
        let mut openssl = command("openssl");
        openssl.args(["s_client", "-connect", &tls.node.address, "-CAfile", ca, version]);
        // Level 0 lets OpenSSL offer the old versions.
        openssl.args(["-verify_return_error", "-cipher", "DEFAULT@SECLEVEL=0"]);
        run(openssl.args(["-alpn", "http/1.1,h2"]))
    };
    for (flag, version) in [("-tls1_2", "TLSv1.2"), ("-tls1_3", "TLSv1.3")] {
        let text = stdout(connect(&tls.authority.ca, flag));
        assert!(text.contains(version) && text.contains("ALPN protocol: h2"), "{text}");
    }
    assert!(!connect(&tls.authority.ca, "-tls1_1").status.success());
    assert!(!connect(&Authority::new(tls.folder.path(), "other").ca, "-tls1_3").status.success());
}

#[test]
fn mutual_tls_refuses_missing_foreign_and_expired_certificates() {
    let tls = TlsNode::start(&["--tls-client-ca", "CA"]);
    let valid = tls.authority.issue("valid");
    let foreign = Authority::new(tls.folder.path(), "other").issue("valid");
    let expired =
        tls.authority.issue_with("old", |params| params.not_after = date_time_ymd(2020, 1, 1));
    let refused = [
        tls.curl("/status", &[]),
        tls.curl_as(&foreign, "/status"),
        tls.curl_as(&expired, "/status"),
    ];
    for output in refused {
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    }
    eventually("the failures are counted", || {
        let metrics = stdout(tls.curl_as(&valid, "/metrics"));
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
    assert!(stdout(tls.curl("/status", &[])).contains("node_id"));
    let foreign = Authority::new(tls.folder.path(), "other").issue("client");
    assert!(!tls.curl_as(&foreign, "/status").status.success());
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
        let body = stdout(tls.curl_as(&client, "/auth/whoami"));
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
    let (Issued { cert, key }, other) = (authority.issue("node"), authority.issue("other"));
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
    let (everywhere, token) = (["--bind-addr=0.0.0.0"], ["--admin-token", ADMIN_TOKEN]);
    let tls = ["--tls-cert", &cert, "--tls-key", &key];
    let peer = ["--peer-tls-cert", &cert, "--peer-tls-key", &key, "--peer-tls-ca", &authority.ca];
    let mutual = ["--tls-client-ca", &authority.ca, "--cluster-key", ADMIN_TOKEN];
    assert!(warnings(&[]).is_empty());
    assert_eq!(warnings(&[&everywhere]), ["without authentication", "without TLS", "peer port"]);
    assert_eq!(warnings(&[&everywhere, &token]), ["without TLS", "passwords"]);
    assert!(warnings(&[&everywhere, &token, &tls]).is_empty());
    assert_eq!(warnings(&[&everywhere, &tls, &peer, &mutual]), ["share a CA"]);
}
