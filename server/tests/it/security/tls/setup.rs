//! `sprawlctl security init` and `security cert`: their files must work as they are.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use sprawl_io::tls::{self, CertificateInfo};

use super::{assert_fails, node_command, stdout, wait_until_ready};
use crate::process::{Node, SPRAWLCTL, command, eventually, reserve_port, run};

fn security(dir: &Path, arguments: &str) -> Command {
    let mut sprawlctl = command(SPRAWLCTL);
    sprawlctl.arg("security").args(arguments.split(' ')).arg("--dir").arg(dir);
    sprawlctl
}

/// Launches a node from a generated configuration, on free ports.
fn launch(dir: &Path, name: &str, flags: &[&str]) -> Node {
    let mut sprawl = node_command(&dir.with_file_name(name));
    sprawl.arg("--config").arg(dir.join(format!("{name}.toml"))).args(flags);
    Node::launch(sprawl, dir.with_file_name(format!("{name}.log")))
}

/// Runs sprawlctl against `node` in a shell that has read the generated variables.
fn as_admin(dir: &Path, node: &Node, arguments: &str) -> Command {
    let mut shell = command("sh");
    shell.args(["-c", r#". "$0" && exec "$@""#]).arg(dir.join("sprawlctl.env"));
    shell.args([SPRAWLCTL, "-n", &node.address]).args(arguments.split(' '));
    shell
}

fn certificate(path: &Path) -> CertificateInfo {
    CertificateInfo::of(&tls::read_certificates(path).expect("PEM")[0]).expect("a certificate")
}

#[test]
fn default_setup_gives_a_secure_node_on_which_every_command_works() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let dir = folder.path().join("it's a \"dir\"");
    let printed = stdout(run(&mut security(&dir, "init --encrypt")));
    for secret in ["admin.token", "cluster.key", "root.key", "ca.key", "sprawlctl.env"] {
        let mode = dir.join(secret).metadata().expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{secret}");
        assert!(!printed.contains(fs::read_to_string(dir.join(secret)).expect("text").trim()));
    }
    assert_fails(&mut security(&dir, "init"), "already exists, so nothing was written");
    let node = launch(&dir, "sprawl", &[]);
    wait_until_ready(&node);
    for arguments in
        ["publish -t t -p x", "test", "top --once", "diagnose", "bench --rate 20 --duration 1s"]
    {
        stdout(run(&mut as_admin(&dir, &node, arguments)));
    }
    assert_fails(&mut as_admin(&dir, &node, "topics --token=wrong"), "--token or SPRAWL_TOKEN");

    stdout(run(&mut security(&dir, "cert --client alice")));
    let whoami = |stem: &str| {
        let mut shell = command(SPRAWLCTL);
        shell.args(["-n", &node.address, "auth", "whoami"]);
        shell.env("SPRAWL_CA_CERT", dir.join("ca.crt"));
        shell.env("SPRAWL_CERT", dir.join(format!("{stem}.crt")));
        run(shell.env("SPRAWL_KEY", dir.join(format!("{stem}.key"))))
    };
    assert!(stdout(whoami("clients/alice")).contains("cert:alice"));
    assert!(!whoami("nodes/sprawl/api").status.success(), "a node is not a client");
    assert!(!whoami("nodes/sprawl/peer").status.success(), "a node is not a client");

    stdout(run(&mut security(&dir, "cert --node sprawl --renew")));
    eventually("both certificates are reloaded", || {
        (node.log().matches("reloaded the TLS certificate").count() == 2).then_some(())
    });
    stdout(run(&mut as_admin(&dir, &node, "status")));
}

#[test]
fn renewal_keeps_the_hosts_and_bad_input_writes_nothing() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let dir = folder.path().join("security");
    for (arguments, wanted) in [
        ("init --node ../a=host", "a name starts with"),
        ("init --node a=host:9070", "without a port"),
        ("init --node a", "--node a=HOST"),
        ("init --node a=one --node A=two", "given twice"),
        ("init --node a=localhost --node b=remote", "cannot reach a node on localhost"),
        ("init --valid-for 30s", "at least 1m"),
        ("cert --client alice", "security init"),
    ] {
        assert_fails(&mut security(&dir, arguments), wanted);
    }
    assert!(!dir.exists());
    stdout(run(&mut security(&dir, "init --node a=a.example,10.0.0.1 --install-dir /etc/sprawl")));
    let config = fs::read_to_string(dir.join("a.toml")).expect("a configuration");
    assert!(config.contains(r#"tls_cert = "/etc/sprawl/nodes/a/api.crt""#), "{config}");
    assert!(config.contains(r#"advertise_addr = "a.example""#), "{config}");
    let path = dir.join("nodes/a/api.crt");
    let before = certificate(&path);
    assert_eq!(before.hosts, ["a.example", "10.0.0.1", "localhost", "127.0.0.1", "::1"]);
    assert_fails(&mut security(&dir, "cert --node a"), "add --renew");
    assert_fails(&mut security(&dir, "cert --node b"), "--node b=HOST");
    assert_eq!(certificate(&path), before);
    let renew = "cert --node a --renew --valid-for 9000d --output json";
    let printed: Value =
        serde_json::from_str(&stdout(run(&mut security(&dir, renew)))).expect("JSON");
    assert_eq!(printed["files"].as_array().map(Vec::len), Some(4));
    let after = certificate(&path);
    assert_eq!(after.hosts, before.hosts);
    assert_eq!(after.validity.until, certificate(&dir.join("ca.crt")).validity.until);
}

#[test]
fn self_signed_certificate_is_trusted_only_as_given_and_for_its_name() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let write = |name: &str| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".into()]).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().expect("a key");
        let path = folder.path().join(name);
        let pem = params.self_signed(&key).expect("a certificate").pem() + &key.serialize_pem();
        fs::write(&path, pem).expect("write the file");
        path
    };
    let own = write("own.pem");
    let other = write("other.pem");
    let mut sprawl = node_command(folder.path());
    sprawl.arg("--tls-cert").arg(&own).arg("--tls-key").arg(&own);
    let node = Node::launch(sprawl, folder.path().join("node.log"));
    let status = |address: &str, ca: &Path| {
        let mut sprawlctl = command(SPRAWLCTL);
        sprawlctl.args(["status", "-n", address, "--ca-cert"]).arg(ca);
        sprawlctl
    };
    wait_until_ready(&node);
    stdout(run(&mut status(&node.address, &own)));
    assert_fails(&mut status(&node.address, &other), "invalid peer certificate");
    let by_name = node.address.replace("127.0.0.1", "localhost");
    assert_fails(&mut status(&by_name, &own), "use a host name that is in");
}

mod multi_node {
    use super::*;

    #[test]
    fn generated_nodes_form_a_cluster() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let dir = folder.path().join("security");
        stdout(run(&mut security(&dir, "init --node a=localhost --node b=127.0.0.1")));
        let config = fs::read_to_string(dir.join("b.toml")).expect("a configuration");
        assert!(config.contains(r#"seeds = ["127.0.0.1:7946", "127.0.0.1:7947"]"#), "{config}");
        assert!(config.contains("http_port = 9071"), "{config}");
        let ports = [reserve_port(), reserve_port()];
        let seeds = format!("--seeds=127.0.0.1:{},127.0.0.1:{}", ports[0], ports[1]);
        let nodes = [("a", &ports[0]), ("b", &ports[1])]
            .map(|(name, port)| launch(&dir, name, &["--bind-port", port, &seeds]));
        nodes.iter().for_each(|node| drop(wait_until_ready(node)));
        stdout(run(&mut as_admin(&dir, &nodes[0], "publish -t t -p shared")));
        eventually("the other node serves the message", || {
            let read = run(&mut as_admin(&dir, &nodes[1], "fetch -t t")).stdout;
            String::from_utf8_lossy(&read).contains("shared").then_some(())
        });
    }
}
