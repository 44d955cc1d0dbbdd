//! Lists the metrics that exist only while a feature is in use.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use http_body_util::Empty;
use serde_json::json;

use super::binary;
use super::interface::metric_facts;
use crate::http::request;
use crate::http2;
use crate::kafka_listener::API_VERSIONS;
use crate::mqtt_listener::Device;
use crate::process::{Node, eventually, reserve_port};
use crate::security::encryption::{new_key, write_keys};
use crate::security::pki::{Authority, Issued};
use crate::security::{ADMIN_TOKEN, request_as};
use crate::tiering::create_store_dir;

/// The starts of the samples that appear only once a background task has run.
const LATE_SAMPLES: [&str; 16] = [
    "sprawl_clients_refused_total{",
    "sprawl_data_limit_bytes ",
    "sprawl_encryption_archive_current ",
    "sprawl_group_lag_messages{",
    "sprawl_group_members{",
    "sprawl_grpc_calls_total{",
    "sprawl_kafka_requests_total{",
    "sprawl_mirror_lag_messages{",
    "sprawl_mirror_lag_seconds{",
    "sprawl_mirror_received_bytes_total{",
    "sprawl_mqtt_sessions{",
    "sprawl_process_cpu_seconds_total ",
    "sprawl_quota_stored_bytes{",
    "sprawl_recommended_nodes ",
    "sprawl_sql_job_failed{",
    "sprawl_topic_published_total{",
];

/// Starts a node, uses every feature on it, and returns the facts about its metrics.
pub(super) fn offered() -> BTreeSet<String> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let source = Node::start(&folder.path().join("source"));
    assert_eq!(request(&source.address, "POST", "/topics/copied/messages", "x").status, 200);
    // The metrics of a provider, a collector or a sink exist even if it is down.
    let down = format!("127.0.0.1:{}", reserve_port());
    let node = start(folder.path(), &down);
    let send =
        |method, path, body: &str| request_as(&node.address, ADMIN_TOKEN, method, path, body);
    let hook = json!({"url": format!("http://{down}/"), "signing_secret": "key"});
    let sources = [format!("http://{}", source.address)];
    for (path, body) in [
        ("/quotas", json!({"name": "q", "topics": ["t"], "max_stored_bytes": 1 << 30})),
        ("/quotas", json!({"name": "c", "max_connections": 1_000})),
        ("/subscribe", json!({"group": "g", "topics": ["t"], "session_timeout": "5m"})),
        ("/publish", json!({"topic": "t", "payload": {"v": 1}})),
        ("/sql", json!({"sql": "CREATE STREAM copy AS SELECT v FROM t"})),
        ("/connectors", json!({"name": "c", "type": "webhook_sink", "topic": "t", "config": hook})),
        ("/mirrors", json!({"name": "m", "source": sources, "topics": ["copied"]})),
    ] {
        let reply = send("POST", path, &body.to_string());
        assert!(reply.status < 300, "{path}: {}", reply.json());
    }
    call_other_protocols(&node);
    // The counter of refused clients has no sample before the first refusal.
    assert_eq!(request_as(&node.address, "wrong-token", "GET", "/topics", "").status, 401);
    eventually(&format!("samples of {LATE_SAMPLES:?}"), || {
        let text = String::from_utf8(send("GET", "/metrics", "").body).expect("metrics are text");
        let has = |start: &&str| text.lines().any(|line| line.starts_with(start));
        LATE_SAMPLES.iter().all(has).then(|| text.lines().flat_map(metric_facts).collect())
    })
}

fn start(folder: &Path, down: &str) -> Node {
    let authority = Authority::new(folder, "ca");
    let Issued { cert, key } = authority.issue("node");
    fs::create_dir(folder.join("secrets")).expect("create a folder");
    fs::write(folder.join("secrets/key"), new_key()).expect("write the secret");
    let mut node = binary("sprawl");
    node.current_dir(folder).env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{down}"));
    node.args(["--http-port=0", "--kafka-port=0", "--mqtt-port=0", "--grpc-port=0"]);
    node.args(["--storage-type=folder", "--archive-folder", &create_store_dir(folder)]);
    node.args([
        "--admin-token",
        ADMIN_TOKEN,
        "--cluster-key-file=secrets/key",
        "--disk-max-size=1GiB",
    ]);
    node.args(["--encryption-key-file", &write_keys(folder, &[&new_key()])]);
    node.args(["--tls-mode=optional", "--tls-cert", &cert, "--tls-key", &key]);
    node.args(["--peer-tls-cert", &cert, "--peer-tls-key", &key, "--peer-tls-ca", &authority.ca]);
    node.args(["--oidc-issuer", &format!("http://{down}"), "--oidc-audience=sprawl"]);
    node.args(["--connector-allow", down, "--connector-secrets-dir=secrets"]);
    Node::spawn(node, folder.join("node.log"))
}

/// Makes one request each over Kafka, MQTT and gRPC.
fn call_other_protocols(node: &Node) {
    let [kafka, grpc] = ["Kafka", "gRPC"].map(|name| node.listener(name).expect("a listener"));
    let mut kafka = TcpStream::connect(kafka).expect("the node listens");
    kafka
        .write_all(&API_VERSIONS)
        .and_then(|()| kafka.read_exact(&mut [0; 4]))
        .expect("a response");
    Device::log_in(node, "device", ADMIN_TOKEN);
    let call = hyper::Request::post(format!("http://{grpc}/grpc.health.v1.Health/Check"));
    let call =
        call.header("content-type", "application/grpc").body(Empty::new()).expect("a request");
    let response = async { http2::connect(grpc).await.send_request(call).await };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(response).expect("a response");
}
