//! Retention that overtakes a SQL job.

use serde_json::json;

use super::harness::{Nodes, with_cluster};

fn sql(nodes: &Nodes, statement: &str) {
    nodes.eventually(statement, || {
        nodes.client(0).post("/sql", &json!({"sql": statement})).status < 300
    });
}

fn publish(nodes: &Nodes, number: u64) {
    let payload = json!({"n": number}).to_string();
    let message = json!({"topic": "events", "id": number.to_string(), "payload": payload});
    nodes.eventually("a publish", || nodes.client(0).post("/publish", &message).status == 200);
}

fn wait_for_messages(nodes: &Nodes, topic: &str, count: usize) {
    nodes.eventually(&format!("{count} messages in {topic}"), || {
        let page = nodes.client(0).get(&format!("/topics/{topic}/messages?offset=0"));
        page.status == 200 && page.messages().len() == count
    });
}

fn wait_for_status(nodes: &Nodes, status: &str) {
    nodes.eventually(&format!("a {status} job"), || {
        nodes.client(0).get("/jobs/copies").json()["status"] == status
    });
}

fn restart_each_node(nodes: &Nodes) {
    for at in nodes.all() {
        nodes.kill(at);
        nodes.start(at);
        nodes.wait_until_healthy();
    }
}

#[test]
fn overtaken_job_stays_failed_across_failovers_until_it_is_resumed() {
    with_cluster(3, |nodes| {
        publish(nodes, 1);
        sql(nodes, "CREATE STREAM copies WITH (start = 'earliest') AS SELECT n FROM events");
        wait_for_messages(nodes, "copies", 1);
        sql(nodes, "PAUSE JOB copies");
        wait_for_status(nodes, "paused");
        publish(nodes, 2);
        nodes.client(0).put("/topics/events", &json!({"retention": "1s"})).ok();
        wait_for_messages(nodes, "events", 0);
        nodes.client(0).put("/topics/events", &json!({"retention": "1h"})).ok();
        // A paused task may still have the message in memory.
        restart_each_node(nodes);
        publish(nodes, 3);

        sql(nodes, "RESUME JOB copies");
        wait_for_status(nodes, "failed");
        restart_each_node(nodes);
        wait_for_status(nodes, "failed");
        wait_for_messages(nodes, "copies", 1);

        sql(nodes, "RESUME JOB copies");
        wait_for_messages(nodes, "copies", 2);
    });
}
