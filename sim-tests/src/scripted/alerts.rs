//! The metrics behind alerts, each read without its cause and with it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use sprawl_connectors::{
    Connector, ConnectorError, ConnectorFuture, ConnectorIdentity, Rejection, SinkBatch,
    set_outside_systems,
};

use super::harness::{
    Client, Nodes, Reply, with_cluster, with_machines, with_object_store, with_secured_cluster,
};
use crate::env::clock::wall;
use crate::time::elapsed;

const SECOND: Duration = Duration::from_secs(1);
/// The subscriptions that wait for a delayed message, each with its group. Kafka groups do not.
const QUEUES: [(&str, Option<&str>); 4] = [
    ("plain", None),
    ("native", Some("native")),
    ("workers.share.t", Some("workers")),
    ("mqtt-share.devices.0", Some("mqtt-share.devices.0")),
];

/// Sums the series of all live nodes whose labels contain `labels`, if there are any.
#[track_caller]
fn sum(nodes: &Nodes, metric: &str, labels: &str) -> Option<f64> {
    let samples = nodes.live().into_iter().flat_map(|at| nodes.client(at).samples(metric));
    let selected = samples.filter(|(own, _)| own.contains(labels));
    selected.map(|(_, value)| value).reduce(|sum, value| sum + value)
}

/// Sums all series of a metric, which must exist.
#[track_caller]
fn total(nodes: &Nodes, metric: &str) -> f64 {
    sum(nodes, metric, "").unwrap_or_else(|| panic!("no node reports {metric}"))
}

/// Like `eventually`, for detectors that take minutes. Checks once a second.
#[track_caller]
fn within_minutes(nodes: &Nodes, what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = elapsed() + 600 * SECOND;
    while !condition() {
        assert!(elapsed() < deadline, "timed out waiting for: {what}");
        nodes.advance(SECOND);
    }
}

#[track_caller]
fn publish(client: &Client) -> Reply {
    client.post("/publish", &json!({"topic": "t", "payload": "x"}))
}

#[track_caller]
fn publish_batch(client: &Client, count: usize) -> Reply {
    client.post("/publish/batch", &Value::from(vec![json!({"topic": "t", "payload": "x"}); count]))
}

#[track_caller]
fn commit(nodes: &Nodes, id: &str, offset: u64) {
    let client = nodes.client(nodes.live()[0]);
    let body = json!({"topic": "t", "group_id": id, "partition": 0, "offset": offset});
    nodes.eventually(&format!("a commit of {id}"), || client.post("/offsets", &body).status == 200);
}

/// Waits until a subscription and its group report `messages` that were published at `since`.
#[track_caller]
fn expect_lag(nodes: &Nodes, id: &str, group: Option<&str>, messages: u32, since: Duration) {
    let expected = Some(f64::from(messages));
    let label = format!("subscription=\"{id}\"");
    nodes.eventually(&format!("a lag of {messages} for {label}"), || {
        sum(nodes, "sprawl_subscription_lag_messages", &label) == expected
    });
    let Some(group) = group else { return };
    let label = format!("group=\"{group}\"");
    nodes.eventually(&format!("a lag of {messages} and its age for {label}"), || {
        let reported = sum(nodes, "sprawl_group_lag_seconds", &label);
        let age = if messages == 0 { 0.0 } else { (elapsed() - since).as_secs_f64() };
        reported.is_some_and(|seconds| (seconds - age).abs() < 5.0)
            && sum(nodes, "sprawl_group_lag_messages", &label) == expected
    });
}

#[test]
fn lag_of_every_kind_of_group_is_the_work_that_it_could_do_now() {
    with_cluster(3, |nodes| {
        let client = nodes.client(0);
        client.put("/topics/t", &json!({"partitions": 1})).ok();
        let native = json!({"id": "native", "topics": ["t"]});
        client.post("/consumer-groups", &native).expect_status(201);
        nodes.create_kafka_group("kafka", &["t"]);
        nodes.create_kafka_group("workers", &[]);
        nodes.wait_until_balanced();
        for id in ["plain", "workers.share.t", "mqtt-share.devices.0"] {
            client.post("/subscribe", &json!({"id": id, "topics": ["t"]})).ok();
        }
        let since = elapsed();
        publish_batch(&client, 3).ok();
        client.post("/publish", &json!({"topic": "t", "payload": "x", "delay": "1h"})).ok();
        nodes.advance(15 * SECOND);
        let expect_lags = |of_queues, of_kafka| {
            for (id, group) in QUEUES {
                expect_lag(nodes, id, group, of_queues, since);
            }
            expect_lag(nodes, "kafka", Some("kafka"), of_kafka, since);
        };
        // Without an offset, a Kafka consumer may start at the end.
        expect_lags(3, 0);

        commit(nodes, "kafka", 2);
        let leader = nodes.leaders()["t"];
        nodes.kill(leader);
        nodes.wait_until_down(&[leader]);
        expect_lags(3, 2);

        for (id, _) in QUEUES {
            commit(nodes, id, 3);
        }
        commit(nodes, "kafka", 4);
        expect_lags(0, 0);
    });
}

#[test]
fn dead_letter_is_counted_once_it_is_stored() {
    with_cluster(1, |nodes| {
        let client = nodes.client(0);
        let settings = json!({"id": "s", "topics": ["t"], "max_deliver": 2, "ack_wait": "2s"});
        client.post("/subscribe", &settings).ok();
        publish(&client).ok();
        for _ in 0..2 {
            assert_eq!(client.get("/subscriptions/s/messages?wait=10s").messages().len(), 1);
            assert_eq!(total(nodes, "sprawl_dead_lettered_total"), 0.0);
        }
        nodes.eventually("a dead letter", || {
            client.get("/topics/_dead.t").json()["message_count"] == 1
        });
        nodes.advance(5 * SECOND);
        assert_eq!(total(nodes, "sprawl_dead_lettered_total"), 1.0);
    });
}

#[test]
fn commit_latency_follows_the_disk() {
    with_cluster(1, |nodes| {
        let client = nodes.client(0);
        client.put("/topics/t", &json!({"partitions": 1})).ok();
        for stall in [Duration::ZERO, 2 * SECOND, Duration::ZERO] {
            // The metric is a moving average.
            for _ in 0..16 {
                nodes.stall_disk(0, stall);
                publish(&client).ok();
            }
            let seconds = total(nodes, "sprawl_commit_seconds");
            assert_eq!(seconds > 0.5, !stall.is_zero(), "{seconds} s with stalls of {stall:?}");
        }
    });
}

#[test]
fn http_errors_are_those_that_clients_get() {
    with_cluster(3, |nodes| {
        nodes.client(0).put("/topics/t", &json!({"partitions": 1, "replication": 1})).ok();
        nodes.wait_until_balanced();
        let leader = nodes.leaders()["t"];
        let client = nodes.client(leader + 1);
        let count = |class: u8| {
            let labels = format!("route=\"/publish\",status=\"{class}");
            sum(nodes, "sprawl_http_requests_total", &labels)
        };
        publish(&client).ok();
        assert!((400..500).contains(&client.post("/publish", &json!({})).status));
        assert_eq!([count(2), count(4), count(5)], [Some(1.0), Some(1.0), None]);

        nodes.kill(leader);
        assert!(publish(&client).status >= 500);
        assert_eq!([count(2), count(4), count(5)], [Some(1.0); 3]);
    });
}

#[test]
fn uptime_falls_at_a_restart_but_not_at_a_pause() {
    with_cluster(1, |nodes| {
        nodes.pause(0);
        nodes.advance(30 * SECOND);
        nodes.resume(0);
        assert!(total(nodes, "sprawl_uptime_seconds") >= 29.0);
        nodes.kill(0);
        let killed = elapsed();
        nodes.start(0);
        nodes.wait_until_ready(0);
        let uptime = total(nodes, "sprawl_uptime_seconds");
        assert!(uptime <= (elapsed() - killed).as_secs_f64(), "{uptime}");
    });
}

/// A destination whose answers put its connector into the given status.
#[derive(Clone)]
struct Destination(Arc<Mutex<&'static str>>);

impl Connector for Destination {
    fn write<'a>(&'a mut self, batch: &'a SinkBatch) -> ConnectorFuture<'a, Vec<Rejection>> {
        let status = *self.0.lock().expect("the lock is not poisoned");
        Box::pin(async move {
            match status {
                "degraded" => {
                    let reject = |offset| Rejection { offset, reason: "invalid".to_owned() };
                    Ok(batch.messages.iter().map(|message| reject(message.offset)).collect())
                }
                "retrying" => Err(ConnectorError::retryable("the destination is busy")),
                "failed" => Err(ConnectorError::fatal("the destination is gone")),
                _ => Ok(Vec::new()),
            }
        })
    }
}

#[test]
fn connector_status_follows_its_destination() {
    with_machines(1, |nodes| {
        let destination = Destination(Arc::new(Mutex::new("running")));
        let shared = destination.clone();
        let open = move |_: &ConnectorIdentity| -> Box<dyn Connector> { Box::new(shared.clone()) };
        set_outside_systems(Some(Box::new(open)));
        nodes.form_cluster();
        let client = nodes.client(0);
        client.put("/topics/t", &json!({"partitions": 1})).ok();
        let config = json!({"batch_messages": 1});
        let sink = json!({"name": "c", "type": "s3_sink", "topic": "t", "config": config});
        client.post("/connectors", &sink).expect_status(201);
        for status in ["running", "retrying", "running", "degraded", "running", "failed"] {
            *destination.0.lock().expect("the lock is not poisoned") = status;
            publish(&client).ok();
            nodes.eventually(status, || sum(nodes, "sprawl_connectors", status) == Some(1.0));
            assert_eq!(total(nodes, "sprawl_connectors"), 1.0);
        }
    });
}

#[test]
fn job_is_stalled_while_it_runs_and_rejects_every_row() {
    with_cluster(1, |nodes| {
        let client = nodes.client(0);
        let stalled = || total(nodes, "sprawl_sql_stalled_jobs");
        let sql = |statement: &str| client.post("/sql", &json!({"sql": statement}));
        client.put("/topics/t", &json!({"partitions": 1})).ok();
        sql("CREATE STREAM sums AS SELECT n + 1 AS m FROM t").expect_status(201);
        assert_eq!(stalled(), 0.0);

        // These payloads are not JSON.
        publish_batch(&client, 10).ok();
        nodes.eventually("the stall", || stalled() == 1.0);
        sql("PAUSE JOB sums").ok();
        assert_eq!(stalled(), 0.0);
    });
}

#[test]
fn backup_time_is_that_of_the_latest_backup() {
    with_object_store(1, |nodes| {
        let client = nodes.client(0);
        let now = || (wall(elapsed().as_millis() as u64).0 / 1_000) as f64;
        publish(&client).ok();
        assert_eq!(total(nodes, "sprawl_backup_timestamp_seconds"), 0.0);
        for _ in 0..2 {
            let began = now();
            client.post("/backup", &Value::Null).ok();
            let period = began - 2.0..=now() + 2.0;
            nodes.advance(10 * SECOND);
            let reported = total(nodes, "sprawl_backup_timestamp_seconds");
            assert!(period.contains(&reported), "{reported} is outside {period:?}");
        }
    });
}

#[test]
fn only_rejected_requests_count_as_rejections() {
    with_secured_cluster(1, |nodes| {
        let client = nodes.client(0);
        let quota = json!({"name": "q", "topics": ["t"], "publish_messages_per_second": 1});
        client.post("/quotas", &quota).expect_status(201);
        client.put("/topics/t", &json!({})).ok();
        // The quota admits this batch, and is then in debt.
        publish_batch(&client, 100).ok();
        publish(&client).expect_status(429);
        assert_eq!(total(nodes, "sprawl_quota_throttled_total"), 1.0);

        assert_eq!(total(nodes, "sprawl_authentication_failures_total"), 0.0);
        client.with_token("wrong").get("/topics").expect_status(401);
        assert_eq!(total(nodes, "sprawl_authentication_failures_total"), 1.0);
    });
}

#[test]
fn more_nodes_are_advised_while_the_load_is_high() {
    with_cluster(1, |nodes| {
        let client = nodes.client(0);
        let limits = json!({"msg_rate_scale_up_threshold": 10, "msg_rate_scale_down_threshold": 1});
        nodes.eventually("the thresholds", || client.put("/ai/thresholds", &limits).status == 200);
        let is_advised = || total(nodes, "sprawl_recommended_nodes") > 1.0;
        assert!(!is_advised());
        within_minutes(nodes, "the advice", || {
            publish_batch(&client, 30).ok();
            is_advised()
        });
        within_minutes(nodes, "the end of the advice", || !is_advised());
    });
}

#[test]
fn warning_lasts_while_a_consumer_is_stalled() {
    with_cluster(1, |nodes| {
        let client = nodes.client(0);
        client.put("/topics/t", &json!({"partitions": 1})).ok();
        client.post("/subscribe", &json!({"id": "s", "topics": ["t"]})).ok();
        publish(&client).ok();
        nodes.advance(60 * SECOND);
        assert_eq!(total(nodes, "sprawl_warnings"), 0.0);
        let stalled = || sum(nodes, "sprawl_warnings", "consumer_stalled");
        within_minutes(nodes, "the warning", || stalled() == Some(1.0));
        commit(nodes, "s", 1);
        within_minutes(nodes, "the end of the warning", || stalled() == Some(0.0));
    });
}
