//! Forecasts, anomalies, advice and thresholds on real nodes.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use serde_json::{Value, json};
use sprawl_server_formats::duration::{parse_time, wall_now};

use crate::bad_input::assert_problem;
use crate::failover::wait_until_healthy;
use crate::http::{get, read_all, request};
use crate::nodes::Nodes;
use crate::process::{Node, eventually};

const PERIOD_MILLIS: u64 = 10_000;
const ADVICE: &str = "scale_up:message_rate";

#[test]
fn fresh_node_is_quiet_rejects_bad_input_and_reloads_thresholds() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("sprawl.toml");
    std::fs::write(&file, "cpu_scale_up_threshold = 70\n").expect("write the file");
    let flags = ["--config", file.to_str().expect("UTF-8")];
    let node = Node::start_with(&folder.path().join("data"), &flags);
    let at = &node.address;
    let advice = wait(at, "/ai/recommendations", |_| true);
    assert!(list(&advice["recommendations"]).is_empty() && advice["recommended_nodes"] == 1);
    for (query, status, detail) in [
        ("", 400, "resource"),
        ("resource=gpu", 422, "must be one of"),
        ("resource=cpu&horizon=soon", 400, "horizon"),
        ("resource=cpu&horizon=30d", 422, "between 1s and 7d"),
        ("resource=cpu&topic=t", 422, "a topic has"),
        ("resource=message_rate&topic=absent", 404, "absent"),
        ("resource=cpu&node=absent", 404, "absent"),
    ] {
        assert_problem(&get(at, &format!("/ai/predictions?{query}")), status, detail, query);
    }
    let put = |body| request(at, "PUT", "/ai/thresholds", body);
    for (body, status, detail) in [
        (r#"{"cpu_scale_down_threshold":75}"#, 422, "must be below"),
        (r#"{"learning_rate":-1}"#, 422, "between 0 and 1"),
        (r#"{"learning_rate":"fast"}"#, 400, "learning_rate"),
        (r#"{"cpu":1}"#, 400, "cpu"),
    ] {
        assert_problem(&put(body), status, detail, body);
    }
    let reload = |text: &str| {
        std::fs::write(&file, text).expect("write the file");
        request(at, "POST", "/ai/thresholds/reload", "")
    };
    let cpu = |body: Value| {
        json!([body["cpu_scale_up_threshold"], body["sources"]["cpu_scale_up_threshold"]])
    };
    assert_eq!(cpu(put(r#"{"cpu_scale_up_threshold":90}"#).json()), json!([90.0, "api"]));
    assert_eq!(cpu(reload("cpu_scale_up_threshold = 60").json()), json!([90.0, "api"]));
    assert_problem(&reload("cpu_scale_up_threshold = 600"), 422, "between 0 and 100", "reload");
    assert_eq!(cpu(put(r#"{"cpu_scale_up_threshold":null}"#).json()), json!([60.0, "file"]));
    assert_eq!(get(at, "/topics/_events").status, 404);
}

/// Polls until the answer is 200 and satisfies `condition`.
#[track_caller]
fn wait(at: &str, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(path, || {
        let reply = get(at, path);
        let found = (reply.status == 200).then(|| reply.json()).filter(&condition);
        if found.is_none() {
            std::thread::park_timeout(Duration::from_millis(250));
        }
        found
    })
}

fn set_rate_thresholds(at: &str, up: Value, down: Value) {
    let body = json!({"msg_rate_scale_up_threshold": up, "msg_rate_scale_down_threshold": down});
    eventually("the thresholds are set", || {
        (request(at, "PUT", "/ai/thresholds", &body.to_string()).status == 200).then_some(())
    });
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn rate_advice(body: &Value) -> Option<&Value> {
    list(&body["recommendations"]).iter().find(|advice| advice["id"] == ADVICE)
}

fn is_burst(anomaly: &Value) -> bool {
    anomaly["resource"] == "message_rate" && anomaly["value"].as_f64() > Some(400.0)
}

/// The shape of the load at a wall-clock time, from -1 to 1.
fn wave(millis: u64) -> f64 {
    ((millis % PERIOD_MILLIS) as f64 / PERIOD_MILLIS as f64 * std::f64::consts::TAU).sin()
}

/// Whether a forecast has the period of the load, and rises and falls with it.
fn follows_the_load(forecast: &Value) -> bool {
    let points = list(&forecast["points"]);
    let in_phase = points.iter().map(|point| {
        let time = parse_time(point["time"].as_str().expect("a time")).expect("RFC 3339");
        (point["value"].as_f64().expect("a value") - 120.0) * wave(time.0 - 500)
    });
    let amplitude = 2.0 * in_phase.sum::<f64>() / points.len() as f64;
    forecast["period_seconds"].as_f64().is_some_and(|period| (period - 10.0).abs() <= 1.0)
        && amplitude > 30.0
}

/// Publishes 40 to 200 messages per second until the sender is dropped. A sent number is published
/// on top, as a burst.
fn start_load(at: String) -> Sender<usize> {
    let (sender, bursts) = mpsc::channel();
    std::thread::spawn(move || {
        let mut last = wall_now().0;
        loop {
            let burst = match bursts.recv_timeout(Duration::from_millis(100)) {
                Ok(count) => count,
                Err(RecvTimeoutError::Timeout) => 0,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let now = wall_now().0;
            let seconds = now.saturating_sub(last).min(1_000) as f64 / 1e3;
            last = now;
            let count = burst + ((120.0 + 80.0 * wave(now)) * seconds).round() as usize;
            for batch in vec![json!({"topic": "wave", "payload": "x"}); count].chunks(500) {
                let reply = request(&at, "POST", "/publish/batch", &json!(batch).to_string());
                assert!(reply.status != 400 && reply.status != 422, "{}", reply.json());
            }
        }
    });
    sender
}

/// Starts a webhook that fails its first request, so that the node must retry. Returns its URL and
/// the bodies that it accepted.
fn start_webhook() -> (String, Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind a free port");
    let url = format!("http://{}/advice", listener.local_addr().expect("an address"));
    let (sender, posted) = mpsc::channel();
    std::thread::spawn(move || {
        for (number, mut stream) in listener.incoming().flatten().enumerate() {
            let body = read_body(&stream);
            let status = if number == 0 { "503 Busy" } else { "204 No Content" };
            write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n").expect("respond");
            if number > 0 && sender.send(body).is_err() {
                return;
            }
        }
    });
    (url, posted)
}

fn read_body(stream: &TcpStream) -> Value {
    let mut reader = BufReader::new(stream);
    let head = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let lengths =
        head.filter_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    let mut body = vec![0; lengths.sum::<usize>()];
    reader.read_exact(&mut body).expect("read the body");
    serde_json::from_slice(&body).expect("the body is JSON")
}

mod multi_node {
    use super::*;

    #[test]
    fn periodic_load_is_forecast_its_burst_is_flagged_and_advice_clears() {
        let (webhook, posted) = start_webhook();
        let mut nodes = Nodes::new(3);
        let seeds = nodes.seeds.clone();
        let flags = ["--seeds", &seeds, "--node-price", "100", "--advice-webhook", &webhook];
        nodes.start_together(&[0, 1, 2], &flags);
        wait_until_healthy(&nodes);
        let all: Vec<String> = (0..3).map(|at| nodes.node(at).address.clone()).collect();
        for at in &all {
            let early = wait(at, "/ai/predictions?resource=message_rate", |_| true);
            assert!(early["status"] == "learning" && early.get("value").is_none(), "{early}");
        }
        let bursts = start_load(all[0].clone());
        set_rate_thresholds(&all[1], json!(10), json!(1));
        wait(&all[2], "/ai/thresholds", |body| {
            body["sources"]["msg_rate_scale_up_threshold"] == "api"
        });

        wait(&all[2], "/ai/status", |body| body["models"][0]["samples"].as_u64() >= Some(35));
        let advice = wait(&all[2], "/ai/recommendations", |body| rate_advice(body).is_some());
        assert_eq!(advice["recommended_nodes"], 6, "{advice}");
        assert_eq!(rate_advice(&advice).expect("advice")["monthly_cost_change"], 300.0);
        for at in &all {
            eventually("the gauge shows the advice", || {
                let text = String::from_utf8(get(at, "/metrics").body).expect("UTF-8");
                text.contains("\nsprawl_recommended_nodes 6\n").then_some(())
            });
        }
        set_rate_thresholds(&all[0], Value::Null, Value::Null);

        for (at, subject) in all.iter().zip(["", "", "&topic=wave"]) {
            let path = format!("/ai/predictions?resource=message_rate&horizon=20s{subject}");
            wait(at, &path, follows_the_load);
        }
        bursts.send(2_000).expect("the load is running");
        wait(&all[1], "/ai/anomalies", |body| list(&body["anomalies"]).iter().any(is_burst));
        wait(&all[1], "/ai/recommendations", |body| rate_advice(body).is_none());

        let states = |events: &[Value]| -> Vec<Value> {
            events
                .iter()
                .filter(|one| one["id"] == ADVICE)
                .map(|one| one["state"].clone())
                .collect()
        };
        eventually("advice and the burst are in _events", || {
            let payload = |message: Value| match &message["payload"] {
                Value::String(text) => serde_json::from_str(text).expect("an event is JSON"),
                other => other.clone(),
            };
            let events: Vec<Value> =
                read_all(&all[2], "_events").into_iter().map(payload).collect();
            (states(&events) == ["raised", "cleared"] && events.iter().any(is_burst)).then_some(())
        });
        let mut received = Vec::new();
        eventually("the webhook receives the advice", || {
            received.extend(posted.try_iter());
            (states(&received) == ["raised", "cleared"]).then_some(())
        });
        let trained = request(&all[1], "POST", "/ai/train", "").json();
        // Each of the six resources had 35 samples before the advice was raised.
        let has_history = trained["samples"].as_u64() >= Some(6 * 35);
        assert!(trained["status"] == "ready" && has_history, "{trained}");
        assert!(trained["partial"].is_boolean(), "{trained}");
    }
}
