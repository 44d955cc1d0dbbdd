//! `sprawlctl bench`: its counts match what the node stored, and its latencies count from the
//! scheduled send time.

use std::process::Output;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::fault_proxy;
use crate::fault_proxy::{ProxyRequest, ProxyResponse};
use crate::http::get;
use crate::process::{Node, eventually, run};
use crate::sprawlctl::{ctl, lines, stderr_of};

#[track_caller]
fn bench(address: &str, arguments: &[&str]) -> (Output, Value) {
    let output = run(ctl(address).args(["bench", "--output", "json"]).args(arguments));
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output, report)
}

/// Returns the percentiles, and asserts that they are in ascending order.
#[track_caller]
fn percentiles(latency: &Value) -> Vec<f64> {
    let names = ["p50", "p90", "p99", "p99_9", "max"];
    let values: Vec<f64> = names.iter().filter_map(|name| latency[name].as_f64()).collect();
    assert!(values.len() == 5 && values.is_sorted() && values[0] > 0.0, "{latency}");
    values
}

#[test]
fn report_matches_what_the_node_stored() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let arguments = ["--rate", "200", "--duration", "1s", "--topics", "3", "--subscribe"];
    let (output, report) = bench(&node.address, &arguments);
    assert!(output.status.success(), "{}", stderr_of(&output));
    for (field, expected) in [
        ("ok", json!(true)),
        ("asked_rate", json!(200)),
        ("messages", json!(200)),
        ("stored", json!(200)),
        ("failed", json!({})),
        ("size", json!(1_024)),
    ] {
        assert_eq!(report[field], expected, "{field}: {report}");
    }
    let rate = report["achieved_rate"].as_f64().expect("a rate");
    assert!(rate > 0.0 && rate <= 200.0, "{report}");
    percentiles(&report["latency_ms"]);
    let delivery = &report["delivery"];
    assert_eq!((&delivery["received"], &delivery["missing"]), (&json!(200), &json!(0)), "{report}");
    percentiles(&delivery["latency_ms"]);
    // The total includes one warm-up message per topic.
    let metrics = String::from_utf8(get(&node.address, "/metrics").body).expect("valid text");
    assert!(metrics.lines().any(|line| line == "sprawl_published_total 203"), "{metrics}");

    let output = run(ctl(&node.address).args(["bench", "--rate", "50", "--duration", "200ms"]));
    let printed = lines(&output);
    assert!(
        output.status.success() && printed[0].starts_with("50 messages/s requested"),
        "{printed:?}"
    );
    assert!(printed[1].contains("p50") && printed[1].contains("p99.9"), "{printed:?}");
}

#[test]
fn rejections_are_counted_retried_and_reported() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let address = node.address.clone();
    let rejected = Mutex::new(0);
    let problem = |status: u16, kind: &str| {
        let kind = format!("urn:sprawl:problem:{kind}");
        ProxyResponse::json(status, &json!({ "type": kind, "status": status }))
    };
    let proxy = fault_proxy::start(move |request| {
        let mut rejected = rejected.lock().expect("the lock is not poisoned");
        if request.publishes(3) && *rejected < 2 {
            *rejected += 1;
            return problem(503, "overloaded");
        }
        if request.publishes(5) { problem(400, "malformed") } else { request.forward(&address) }
    });
    let (output, report) = bench(&proxy, &["--rate", "100", "--duration", "200ms"]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr_of(&output));
    assert_eq!(report["retried"], json!({ "503 overloaded": 2 }), "{report}");
    assert_eq!(report["failed"], json!({ "400 malformed": 1 }), "{report}");
    assert_eq!((&report["ok"], &report["stored"]), (&json!(false), &json!(19)), "{report}");
}

#[test]
fn node_stall_shows_in_the_percentiles() {
    const STALL: Duration = Duration::from_millis(800);
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let address = node.address.clone();
    let proxy = fault_proxy::start(move |request| {
        let began = Instant::now();
        if request.publishes(0) {
            eventually("the end of the stall", || (began.elapsed() >= STALL).then_some(()));
        }
        request.forward(&address)
    });
    let arguments = ["--rate", "100", "--duration", "1s", "--connections", "1"];
    let (output, report) = bench(&proxy, &arguments);
    assert!(output.status.success(), "{}", stderr_of(&output));
    // Only one request in a hundred was slow, but four fifths of the messages were due during it.
    let found = percentiles(&report["latency_ms"]);
    assert!(found[0] > 100.0 && found[4] >= 800.0, "{report}");
    assert_eq!(report["stored"], 100);
}

#[test]
fn batch_outcomes_are_counted_per_message() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let address = node.address.clone();
    // Emulate the batch endpoint with single publishes, and reject the second-to-last message once.
    let rejected = Mutex::new(false);
    let proxy = fault_proxy::start(move |request| {
        if request.path != "/publish/batch" {
            return request.forward(&address);
        }
        let one = |line: &[u8]| {
            let method = "POST".to_owned();
            let path = "/publish".to_owned();
            let one = ProxyRequest { method, path, body: line.to_vec() };
            let mut rejected = rejected.lock().expect("the lock is not poisoned");
            if one.publishes(18) && !*rejected {
                *rejected = true;
                return json!({ "type": "urn:sprawl:problem:overloaded", "status": 503 });
            }
            serde_json::from_slice::<Value>(&one.forward(&address).body).expect("JSON")
        };
        let lines = request.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        ProxyResponse::json(207, &lines.map(one).collect())
    });
    let arguments = ["--rate", "100", "--duration", "200ms", "--batch", "8"];
    let (output, report) = bench(&proxy, &arguments);
    assert!(output.status.success(), "{} {report}", stderr_of(&output));
    assert_eq!((&report["stored"], &report["batch"]), (&json!(20), &json!(8)), "{report}");
    assert_eq!(report["retried"], json!({ "503 overloaded": 1 }), "{report}");
}
