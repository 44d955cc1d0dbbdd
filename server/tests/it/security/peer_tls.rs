//! TLS between nodes, encrypted gossip, and the rotation of certificates and cluster keys.

use std::fs;
use std::path::Path;
use std::process::Output;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::peer::{CLUSTER_KEY, PeerFiles};
use super::pki::Authority;
use crate::failover::{start_cluster, wait_until_healthy};
use crate::http::{get, read_all, request};
use crate::load::Load;
use crate::nodes::{Nodes, all_healthy, effective_replicas};
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, run};
use crate::recording_proxy::start_recording_proxy;

const ADMIN_TOKEN: &str = "--admin-token=0123456789abcdef0123456789abcdef";
const PLAIN_CONNECTIONS: &str = "sprawl_peer_transport_connections{transport=\"plain\"}";

fn start(nodes: &mut Nodes, at: &[usize], flags: &[String]) {
    let seeds = format!("--seeds={}", nodes.seeds);
    let flags: Vec<&str> = flags.iter().chain([&seeds]).map(String::as_str).collect();
    nodes.start_together(at, &flags);
}

fn metrics(node: &Node) -> String {
    String::from_utf8(get(&node.address, "/metrics").body).expect("metrics are text")
}

#[track_caller]
fn metric(node: &Node, series: &str) -> u64 {
    let text = metrics(node);
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
    value.unwrap_or_else(|| panic!("no series {series} in {text}"))
}

fn rotate(file: &str, step: &str) -> Output {
    let arguments = ["security", "rotate-cluster-key", step, "--file", file, "--output", "json"];
    run(command(SPRAWLCTL).args(arguments))
}

/// Takes a rotation step, and waits until every node shows exactly the resulting keys.
#[track_caller]
fn rotate_and_wait(nodes: &Nodes, file: &str, step: &str) {
    let output = rotate(file, step);
    assert!(output.status.success(), "{output:?}");
    let keys: Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    let series = |key: &Value, state: &str| {
        format!("sprawl_cluster_key{{fingerprint={key},state=\"{state}\"}} 1")
    };
    let mut expected = vec![series(&keys["active"], "active")];
    let accepted = keys["accepted"].as_array().expect("a list");
    expected.extend(accepted.iter().map(|key| series(key, "accepted")));
    let shows_keys = |at| {
        let text = metrics(nodes.node(at));
        text.lines().filter(|line| line.starts_with("sprawl_cluster_key{")).eq(&expected)
    };
    eventually("the keys on every node", || nodes.live().all(shows_keys).then_some(()));
}

/// Sets a flag when dropped, also by a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Replaces the CA and the nodes' certificate in three steps, each loaded by all nodes.
fn replace_authority(nodes: &Nodes, files: &PeerFiles) {
    let new = Authority::new(nodes.folder.path(), "new-ca");
    let issued = new.issue("node");
    let read = |path: &str| fs::read_to_string(path).expect("read a PEM file");
    let ca = &files.authority.ca;
    let steps = [
        vec![(ca, read(ca) + &read(&new.ca))],
        vec![(&files.node.cert, read(&issued.cert)), (&files.node.key, read(&issued.key))],
        vec![(ca, read(&new.ca))],
    ];
    for (done, step) in steps.into_iter().enumerate() {
        step.into_iter().for_each(|(path, text)| fs::write(path, text).expect("write a PEM file"));
        let reloads = |at| nodes.node(at).log().matches("reloaded the TLS certificate").count();
        eventually("a reload on every node", || {
            nodes.live().all(|at| reloads(at) > done).then_some(())
        });
    }
}

/// Replicates `canary` between two nodes that also have it as their zone. Returns the traffic.
fn traffic_with(canary: &str, flags: impl Fn(&Path) -> Vec<String>) -> Vec<u8> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut nodes = Nodes::new(2);
    let tap = Arc::new(Mutex::new(Vec::new()));
    let proxy = |port: &String| runtime.block_on(start_recording_proxy(port, tap.clone()));
    let proxies: Vec<String> = nodes.ports.iter().map(proxy).collect();
    nodes.seeds = format!("127.0.0.1:{}", proxies[0]);
    let flags = flags(nodes.folder.path());
    for (at, port) in proxies.iter().enumerate() {
        let own = [format!("--advertise-port={port}"), format!("--zone=zone-{canary}")];
        start(&mut nodes, &[at], &[&flags[..], &own].concat());
    }
    nodes.wait_for("one cluster", |status| all_healthy(status, 2));
    let body = json!({"topic": "t", "payload": format!("payload-{canary}")}).to_string();
    for node in [nodes.node(0), nodes.node(1)] {
        assert_eq!(request(&node.address, "POST", "/publish", &body).status, 200);
        let datagrams = || metric(node, "sprawl_gossip_datagrams_in_total");
        eventually("gossip datagrams", || (datagrams() > 0).then_some(()));
    }
    tap.lock().expect("the lock is not poisoned").clone()
}

/// Runs a node that must not start, and returns its error.
#[track_caller]
fn startup_error(data: &Path, flags: &[String]) -> String {
    let output = run(command(SPRAWL).arg("--http-port=0").arg("--data-dir").arg(data).args(flags));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    stderr.lines().last().expect("an error").to_owned()
}

#[test]
fn unsafe_or_useless_peer_options_stop_the_start() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let files = PeerFiles::new(folder.path());
    let keyless = folder.path().join("keyless.key").display().to_string();
    assert!(rotate(&keyless, "add-first").status.success());
    let all = files.flags("required");
    let other = Authority::new(folder.path(), "other");
    let replace = |at: usize, flag: String| [&all[..at], &[flag], &all[at + 1..]].concat();
    for (flags, expected) in [
        (all[..4].to_vec(), "requires --cluster-key-file or --cluster-key"),
        (all[1..].to_vec(), "requires --peer-tls-cert, --peer-tls-key and --peer-tls-ca"),
        (files.flags("sometimes"), "must be accept, prefer or required"),
        (replace(3, "--cluster-key=x".to_owned()), "cannot be used with --cluster-key"),
        (replace(2, format!("--peer-tls-ca={}", other.ca)), "must chain to --peer-tls-ca"),
        (replace(4, format!("--cluster-key-file={keyless}")), "it lists no-key"),
        (vec![format!("--cluster-key-file={keyless}.gone")], "cannot use cluster key file"),
    ] {
        let error = startup_error(&folder.path().join("data"), &flags);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn rotation_steps_cannot_be_skipped_or_repeated() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("cluster.key").display().to_string();
    fs::write(&file, format!("\u{feff}# production\r\n{CLUSTER_KEY}\r\n")).expect("write the file");
    let read = || fs::read_to_string(&file).expect("read the file");
    for next in ["add", "promote", "remove"] {
        let before = read();
        for wrong in ["add-first", "add", "promote", "remove"].into_iter().filter(|s| *s != next) {
            assert!(!rotate(&file, wrong).status.success(), "{wrong} in place of {next}");
            assert_eq!(read(), before);
        }
        let output = rotate(&file, next);
        assert!(output.status.success(), "{output:?}");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(read().lines().all(|line| !printed.contains(line)), "{printed}");
    }
    let after = read();
    let lines: Vec<&str> = after.lines().collect();
    assert!(matches!(lines[..], ["# production", key] if key.len() == 64), "{after}");
}

mod multi_node {
    use super::*;

    #[test]
    fn cluster_without_a_key_moves_to_tls_under_load() {
        let mut nodes = start_cluster(3);
        let files = PeerFiles::new(nodes.folder.path());
        fs::remove_file(&files.key_file).expect("remove the key file");
        assert!(rotate(&files.key_file, "add-first").status.success());
        let load = Load::start(&nodes, 2, Duration::from_millis(20));
        for mode in ["accept", "prefer", "required"] {
            for at in 0..3 {
                assert_eq!(nodes.nodes[at].take().expect("the node runs").stop().code(), Some(0));
                start(&mut nodes, &[at], &files.flags(mode));
                wait_until_healthy(&nodes);
                load.update_addresses(&nodes);
                load.wait_for_progress_since(Instant::now());
            }
            if mode == "accept" {
                rotate_and_wait(&nodes, &files.key_file, "promote");
                rotate_and_wait(&nodes, &files.key_file, "remove");
            }
        }
        assert!(load.stop_and_verify(&nodes) > 0);
        for at in 0..3 {
            assert_eq!(metric(nodes.node(at), PLAIN_CONNECTIONS), 0);
            assert!(!nodes.node(at).log().contains("cluster keys differ"), "node {at}");
        }
    }

    #[test]
    fn certificates_and_cluster_key_rotate_without_a_failed_request() {
        let mut nodes = Nodes::new(3);
        let files = PeerFiles::new(nodes.folder.path());
        start(&mut nodes, &[0, 1, 2], &files.flags("required"));
        wait_until_healthy(&nodes);
        let publish = |at: usize| {
            let body = json!({"topic": "t", "payload": "x"}).to_string();
            request(&nodes.node(at).address, "POST", "/publish", &body)
        };
        assert_eq!(publish(0).status, 200);
        eventually("three replicas", || (effective_replicas(&nodes, 0, "t") == 3).then_some(()));
        let stop = AtomicBool::new(false);
        let published = AtomicUsize::new(1);
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stop);
            // No request is retried, and two in three are forwarded.
            scope.spawn(|| {
                for at in (0..3).cycle().take_while(|_| !stop.load(SeqCst)) {
                    let reply = publish(at);
                    assert_eq!(reply.status, 200, "{}", reply.json());
                    published.fetch_add(1, SeqCst);
                }
            });
            replace_authority(&nodes, &files);
            // The new key replaces every connection, which then uses the new certificates.
            for step in ["add", "promote", "remove"] {
                rotate_and_wait(&nodes, &files.key_file, step);
            }
            fs::write(&files.key_file, "# no key is left\n").expect("write the key file");
            let failures = || metric(nodes.node(0), "sprawl_cluster_key_reload_failures_total");
            eventually("the invalid file is ignored", || (failures() == 1).then_some(()));
        });
        assert_eq!(read_all(&nodes.node(1).address, "t").len(), published.load(SeqCst));
        for node in (0..3).map(|at| nodes.node(at)) {
            assert_eq!(metric(node, "sprawl_gossip_dropped_total{reason=\"forged\"}"), 0);
            assert!(!node.log().contains(CLUSTER_KEY) && !metrics(node).contains(CLUSTER_KEY));
        }
    }

    #[test]
    fn nodes_with_another_ca_or_without_tls_are_refused() {
        let mut nodes = Nodes::new(3);
        let elsewhere = tempfile::tempdir().expect("create temp dir");
        let files = PeerFiles::new(nodes.folder.path());
        let foreign = PeerFiles::new(elsewhere.path());
        // The foreign node trusts this cluster's CA and has its key, so only its certificate is
        // wrong.
        let both = [&files, &foreign].map(|one| fs::read(&one.authority.ca).expect("read a CA"));
        fs::write(&foreign.authority.ca, both.concat()).expect("write the CAs");
        nodes.seeds = nodes.name(0);
        start(&mut nodes, &[0], &files.flags("required"));
        let flags = foreign.flags("required");
        std::thread::scope(|scope| {
            let keyed = format!("--cluster-key={CLUSTER_KEY}");
            let seeds = format!("--seeds={}", nodes.seeds);
            let data = elsewhere.path().join("plain");
            let mut plain = command(SPRAWL);
            plain.args(["--http-port=0", &keyed, &seeds, "--data-dir"]).arg(&data);
            let plain = scope.spawn(move || Node::launch(plain, data.with_extension("log")));
            start(&mut nodes, &[1], &flags);
            nodes.nodes[2] = Some(plain.join().expect("start the process"));
        });
        for (at, text) in [(0, "TLS handshake failed: invalid peer"), (2, "requires TLS between")] {
            eventually(text, || nodes.node(at).log().contains(text).then_some(()));
        }
        assert!(metric(nodes.node(0), "sprawl_peer_tls_failures_total") > 0);
        nodes.wait_for_among("a cluster of one", &[0], |status| all_healthy(status, 1));
    }

    #[test]
    fn canary_is_absent_from_the_bytes_between_nodes() {
        let canary = "Zq7canary4Xv";
        let has =
            |bytes: &[u8], text: &str| bytes.windows(text.len()).any(|at| at == text.as_bytes());
        let plain = traffic_with(canary, |_| Vec::new());
        assert!(
            has(&plain, &format!("payload-{canary}")) && has(&plain, &format!("zone-{canary}"))
        );
        let secured = traffic_with(canary, |folder| PeerFiles::new(folder).flags("required"));
        assert!(!secured.is_empty() && !has(&secured, canary) && !has(&secured, CLUSTER_KEY));
    }

    #[test]
    fn authentication_without_peer_tls_is_limited_to_a_single_node() {
        let mut nodes = Nodes::new(2);
        let token = ADMIN_TOKEN.to_owned();
        let seeds = format!("--seeds={}", nodes.name(0));
        let expected = "authentication in a cluster requires --peer-tls-cert";
        assert!(startup_error(&nodes.data(1), &[token.clone(), seeds.clone()]).contains(expected));

        nodes.start_bare(0, &[ADMIN_TOKEN]);
        // Without this flag, the node would stop once it joins a cluster that has had a token.
        nodes.start_bare(1, &[&seeds, "--no-authentication"]);
        eventually("a refusal", || {
            nodes.node(1).log().contains("cluster keys differ").then_some(())
        });

        nodes.kill(0);
        nodes.start_bare(0, &["--no-authentication"]);
        nodes.wait_for("one cluster", |status| all_healthy(status, 2));
        assert_eq!(nodes.nodes[1].take().expect("the node runs").stop().code(), Some(0));
        assert!(startup_error(&nodes.data(1), &[token]).contains(expected));
    }
}
