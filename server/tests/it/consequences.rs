//! The reports of what a deletion would destroy or stop, over HTTP and in `sprawlctl`.

use serde_json::{Value, json};

use crate::http::{Connection, expect_ok, get, request};
use crate::process::eventually;
use crate::sprawlctl_admin::{notices, start, succeeds};

#[track_caller]
fn post(at: &str, path: &str, body: Value) -> Value {
    expect_ok(&request(at, "POST", path, &body.to_string()))
}

/// Returns the kind, name and count of each consequence, if the report is complete.
#[track_caller]
fn summary(at: &str, path: &str) -> Option<Value> {
    let report = expect_ok(&get(at, path));
    let all = report["consequences"].as_array().expect("a list").iter();
    let rows: Value = all.map(|one| json!([one["kind"], one["name"], one["count"]])).collect();
    (report["incomplete"] == json!([])).then_some(rows)
}

#[track_caller]
fn await_summary(at: &str, path: &str, expected: &Value) {
    eventually(path, || summary(at, path).filter(|found| found == expected));
}

/// Fills the topic `t` with 10 messages. A group has read none, and a subscription 6.
fn fill(at: &str) {
    succeeds(at, "topics create t --partitions 1");
    succeeds(at, "publish t {} -c 10");
    let group = json!({"id": "g", "topics": ["t"], "from": "earliest"});
    assert_eq!(request(at, "POST", "/consumer-groups", &group.to_string()).status, 201);
    post(at, "/subscribe", json!({"id": "s", "topics": ["t"], "from": 6}));
}

#[test]
fn topic_report_has_the_messages_and_everything_that_reads_them() {
    let (_folder, node) = start();
    let at = &node.address;
    fill(at);
    let sql = json!({"sql": "CREATE STREAM copied AS SELECT 1 AS one FROM t"});
    assert_eq!(request(at, "POST", "/sql", &sql.to_string()).status, 201);
    succeeds(at, "topics create source --dead-letter-topic t");
    let job = json!(["job", "copied", null]);
    let path = |query: &str| format!("/topics/t/consequences?{query}");

    let purge = json!([["messages", "t", 8], ["group", "g", 8], ["subscription", "s", 2], job]);
    await_summary(at, &path("of=purge&partition=0&before=8"), &purge);
    let read = json!([["messages", "t", 3], ["group", "g", 3], job]);
    await_summary(at, &path("of=purge&partition=0&before=3"), &read);
    let sooner = json!([["retention", "t", 10], ["group", "g", 0], ["subscription", "s", 0], job]);
    await_summary(at, &path("of=update&retention=1h"), &sooner);
    let now = json!([["messages", "t", 10], ["group", "g", 10], ["subscription", "s", 4], job]);
    await_summary(at, &path("of=update&retention=1ms"), &now);
    for harmless in ["retention=null", "retention=30d", "compaction=false", "reset=retention"] {
        assert_eq!(summary(at, &path(&format!("of=update&{harmless}"))), Some(json!([])));
    }
    for (query, status) in [
        ("of=all", 422),
        ("retention=1h", 422),
        ("of=purge&compaction=true", 422),
        ("of=update&retenton=1h", 400),
        ("of=update&retention=soon", 422),
        ("of=update&reset=partitions", 422),
        ("of=purge&before=1", 422),
        ("of=purge&partition=1", 404),
    ] {
        assert_eq!(get(at, &path(query)).status, status, "{query}");
    }
    assert_eq!(get(at, "/topics/t").json()["message_count"], 10);

    // Without a terminal, the command reports and goes on.
    let said = notices(at, "topics delete t");
    for expected in [
        "this deletes 10 of 10 messages in topic t",
        "group g loses 10 unread messages",
        "subscription s loses 4 unread messages",
        "job copied reads this topic",
        "topic source sends its dead letters here",
    ] {
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn consumer_reports_have_unread_messages_members_and_dropped_topics() {
    let (_folder, node) = start();
    let at = &node.address;
    fill(at);
    post(at, "/subscribe", json!({"id": "done", "topics": ["t"], "from": "latest"}));
    post(at, "/subscribe", json!({"group": "g", "session_timeout": "1h"}));
    await_summary(at, "/subscriptions/done/consequences", &json!([]));
    await_summary(at, "/subscriptions/s/consequences", &json!([["subscription", "s", 4]]));
    let path = "/consumer-groups/g/consequences";
    await_summary(at, path, &json!([["group", "g", 10], ["members", "g", 1]]));
    assert_eq!(summary(at, &format!("{path}?topics=other,*")), Some(json!([])));
    assert_eq!(summary(at, &format!("{path}?topics=t.*")), Some(json!([["topic", "t", null]])));

    assert!(notices(at, "subscriptions delete s").contains("subscription s has 4 unread messages"));
    assert!(notices(at, "groups update g --topic other").contains("group g stops reading t"));
    assert!(notices(at, "groups delete g").contains("group g has 1 member"));
}

#[test]
fn subject_report_has_the_topics_that_require_it() {
    let (_folder, node) = start();
    let at = &node.address;
    for schema in ["\"int\"", "\"long\""] {
        post(at, "/registry/subjects/own-value/versions", json!({"schema": schema}));
    }
    succeeds(at, "topics create own");
    succeeds(at, "topics create strict --schema own-value");
    let path = "/registry/subjects/own-value/consequences";
    let strict = json!(["topic", "strict", null]);
    assert_eq!(summary(at, path), Some(json!([strict])));
    let permanent = json!([strict, strict, ["topic", "own", null]]);
    assert_eq!(summary(at, &format!("{path}?permanent=true")), Some(permanent));
    assert_eq!(get(at, &format!("{path}?version=3")).status, 404);

    assert!(notices(at, "schemas delete own-value --version 1").contains("need this version"));
    assert!(notices(at, "schemas delete own-value --version 2").contains("refuses every publish"));
    assert_eq!(summary(at, path), Some(json!([])));
}

#[test]
fn existing_subscription_is_not_taken_for_a_new_one() {
    let (_folder, node) = start();
    let at = &node.address;
    let body = json!({"id": "s", "topics": ["t"], "from": "latest"});
    let create = || {
        let mut connection = Connection::open(at).expect("the node listens");
        let body = body.to_string();
        let request = format!(
            "POST /subscribe HTTP/1.1\r\nhost: {at}\r\nif-none-match: *\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        connection.send_raw(request.as_bytes()).expect("a response").status
    };
    assert_eq!([create(), create()], [200, 412]);
    assert_eq!(post(at, "/subscribe", body.clone())["id"], "s");
}

mod multi_node {
    use super::*;
    use crate::nodes::{Nodes, all_healthy};

    #[test]
    fn every_node_gives_the_same_report_and_admits_a_missing_partition() {
        let mut nodes = Nodes::new(3);
        nodes.start_all(&[0, 1, 2]);
        nodes.wait_for("three nodes", |view| all_healthy(view, 3));
        let first = nodes.node(0).address.clone();
        succeeds(&first, "topics create t --partitions 6 --replication 1");
        post(&first, "/subscribe", json!({"id": "s", "topics": ["t"]}));
        succeeds(&first, "publish t x -c 30");
        let expected = json!([["messages", "t", 30], ["subscription", "s", 30]]);
        for at in 0..3 {
            for query in ["", "?of=update&retention=1ms"] {
                let path = format!("/topics/t/consequences{query}");
                await_summary(&nodes.node(at).address, &path, &expected);
            }
        }

        let leader = nodes.index_of(&get(&first, "/topics/t").json()["partitions"][0]["leader"]);
        nodes.kill(leader);
        let other = &nodes.node((leader + 1) % 3).address;
        let report = expect_ok(&get(other, "/topics/t/consequences"));
        assert!(report["incomplete"].to_string().contains("cannot be counted"), "{report}");
        assert_eq!(report["consequences"][0]["count"], Value::Null);
        assert_eq!(report["consequences"][1]["name"], "s");
    }
}
