//! Generated ids are deduplicated in lanes: a client's, which the header `Sprawl-Writer` names, or
//! the node's own.

use serde_json::{Value, json};

use crate::bad_input::assert_problem;
use crate::binary_batches::{BINARY, JSON, batch, item, string};
use crate::http::{Connection, Reply, expect_ok, get, read_all, request};
use crate::process::{Node, eventually};
use crate::resize::metric;
use crate::security::SecureNode;
use crate::sprawlctl_admin::start;

/// The content types of a batch.
const FORMS: [&str; 2] = [JSON, BINARY];
/// The flags of a binary message that has a topic and an id.
const TOPIC_AND_ID: u16 = 0x003;

fn writer(value: &str) -> String {
    format!("sprawl-writer: {value}\r\n")
}

/// Sends a batch with these ids to topic `t`. Each line of `headers` ends in CRLF.
#[track_caller]
fn send(at: &str, form: &str, headers: &str, ids: &[&str]) -> Reply {
    let body = if form == BINARY {
        let items = ids.iter().map(|id| item(TOPIC_AND_ID, &["t", *id, "x"].map(string)));
        batch(&items.collect::<Vec<_>>())
    } else {
        let messages = ids.iter().map(|id| json!({"topic": "t", "id": id, "payload": "x"}));
        Value::from_iter(messages).to_string().into_bytes()
    };
    let headers = format!("{headers}content-type: {form}\r\naccept: {JSON}\r\n");
    let mut connection = Connection::open(at).expect("connect to the node");
    connection.send_with(&headers, "POST", "/publish/batch", &body).expect("get a response")
}

/// Like `send`. Returns `new OFFSET`, `duplicate OFFSET` or an error's status for each message.
#[track_caller]
fn publish(at: &str, form: &str, headers: &str, ids: &[&str]) -> Vec<String> {
    let reply = send(at, form, headers, ids);
    let describe = |result: &Value| match result["duplicate"].as_bool() {
        Some(false) => format!("new {}", result["offset"]),
        Some(true) => format!("duplicate {}", result["offset"]),
        None => result["status"].to_string(),
    };
    match reply.json().as_array() {
        Some(results) => results.iter().map(describe).collect(),
        None => vec![reply.status.to_string()],
    }
}

/// Like `publish`, but retries while the partition has no leader.
#[track_caller]
fn publish_until_answered(at: &str, form: &str, headers: &str, ids: &[&str]) -> Vec<String> {
    eventually("an outcome for every message", || {
        let outcomes = publish(at, form, headers, ids);
        let is_transient = |outcome: &String| outcome == "503" || outcome == "504";
        (!outcomes.iter().any(is_transient)).then_some(outcomes)
    })
}

#[track_caller]
fn assert_stored(at: &str, ids: &[&str]) {
    let stored = read_all(at, "t").into_iter().map(|mut message| message["id"].take());
    assert_eq!(Value::from_iter(stored), json!(ids));
}

#[track_caller]
fn window_ids(at: &str) -> Value {
    expect_ok(&get(at, "/topics/t"))["partitions"][0]["window_ids"].take()
}

#[test]
fn retry_of_all_or_part_of_a_batch_is_a_duplicate() {
    for form in FORMS {
        let (_folder, node) = start();
        let at = &node.address;
        let first = writer("w/0/1");
        assert_eq!(publish(at, form, &first, &["w-a", "w-b"]), ["new 0", "new 1"]);
        assert_eq!(publish(at, form, &first, &["w-a", "w-b"]), ["duplicate 0", "duplicate 1"]);
        assert_eq!(publish(at, form, &first, &["w-b", "w-c"]), ["duplicate 1", "new 2"]);
        // A user who sends a message again with the id from an error names no lane.
        assert_eq!(publish(at, form, "", &["w-a", "w-c"]), ["duplicate 0", "duplicate 2"]);
        assert_stored(at, &["w-a", "w-b", "w-c"]);
        assert_eq!(window_ids(at), 0, "{form}");
    }
}

#[test]
fn finished_batch_is_refused_and_stores_nothing() {
    for form in FORMS {
        let (_folder, node) = start();
        let at = &node.address;
        let first = writer("w/0/1");
        assert_eq!(publish(at, form, &first, &["w-a", "chosen"]), ["new 0", "new 1"]);
        assert_eq!(publish(at, form, &writer("w/0/2"), &["w-b"]), ["new 2"]);

        // The lane does not apply to an id that the user has chosen.
        let late = publish(at, form, &first, &["w-a", "w-late", "chosen"]);
        assert_eq!(late, ["409", "409", "duplicate 1"], "{form}");
        let refusal = send(at, form, &first, &["w-late"]).json()[0].take();
        let detail = refusal["detail"].as_str().expect("a detail");
        assert!(detail.contains("the lane has moved on from number 1 to 2"), "{detail}");
        assert_eq!(refusal["stored"], "unknown");
        assert_eq!(publish(at, form, &writer("w/1/1"), &["w-c"]), ["new 3"], "another lane");
        assert_stored(at, &["w-a", "chosen", "w-b", "w-c"]);
        assert_eq!(window_ids(at), 1, "{form}");
    }
}

#[test]
fn lanes_survive_a_crash_and_a_shutdown() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let mut node = Node::start(&data);
    let finished = writer("w/0/1");
    let newest = writer("w/0/2");
    assert_eq!(publish(&node.address, JSON, &finished, &["w-a"]), ["new 0"]);
    assert_eq!(publish(&node.address, BINARY, &newest, &["w-b", "w-c"]), ["new 1", "new 2"]);
    for end in [Node::kill as fn(Node), Node::stop_drained] {
        end(node);
        node = Node::start(&data);
        let at = &node.address;
        for form in FORMS {
            let retried = publish_until_answered(at, form, &newest, &["w-b", "w-c"]);
            assert_eq!(retried, ["duplicate 1", "duplicate 2"], "{form}");
            assert_eq!(publish(at, form, &finished, &["w-a"]), ["409"], "{form}");
        }
        assert_stored(at, &["w-a", "w-b", "w-c"]);
    }
}

#[test]
fn bad_header_is_explained_and_stores_nothing() {
    let (_folder, node) = start();
    let at = &node.address;
    expect_ok(&request(at, "PUT", "/topics/t", "{}"));
    let long = format!("{}/0/1", "w".repeat(129));
    let huge = format!("w/0/{}", "9".repeat(20));
    let values = ["", "w", "w/0", "/0/1", "w x/0/1", "w/-1/1", "w/0/x", "w/0/1/2", &long, &huge];
    let invalid = values.map(|value| (writer(value), 422, "Sprawl-Writer: must be NAME/LANE/"));
    let repeated = (writer("w/0/1").repeat(2), 400, "more than once");
    for (headers, status, detail) in invalid.into_iter().chain([repeated]) {
        for form in FORMS {
            let reply = send(at, form, &headers, &["w-a"]);
            assert_eq!(assert_problem(&reply, status, detail, &headers)["stored"], "no");
        }
    }
    assert_eq!(publish_until_answered(at, JSON, &writer("w/0/1"), &["w-a"]), ["new 0"]);
}

#[test]
fn principal_cannot_finish_the_batch_of_another() {
    let node = SecureNode::start();
    let at = &node.address;
    expect_ok(&node.admin("PUT", "/topics/t", "{}"));
    let role = json!({"grants": [{"actions": ["publish"], "topics": ["t"]}]});
    let owner = node.token_with(role.clone());
    let other = node.token_with(role);
    let publish_as = |token: &str, lane: &str, ids: &[&str]| {
        let headers = format!("authorization: Bearer {token}\r\n{}", writer(lane));
        publish_until_answered(at, JSON, &headers, ids)
    };
    assert_eq!(publish_as(&owner, "w/0/1", &["w-a"]), ["new 0"]);
    assert_eq!(publish_as(&other, "w/0/9", &["w-z"]), ["new 1"]);
    assert_eq!(publish_as(&owner, "w/0/1", &["w-a", "w-b"]), ["duplicate 0", "new 2"]);
    assert_eq!(publish_as(&owner, "w/0/2", &["w-c"]), ["new 3"]);
    assert_eq!(publish_as(&owner, "w/0/1", &["w-a"]), ["409"]);
}

#[test]
fn id_that_the_node_generates_can_be_sent_again_and_looked_up() {
    let (_folder, node) = start();
    let at = &node.address;
    let stored = expect_ok(&request(at, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#));
    let id = stored["id"].as_str().expect("an id");
    assert_eq!(publish(at, JSON, "", &[id]), ["duplicate 0"]);
    let page = expect_ok(&get(at, &format!("/topics/t/messages?id={id}")));
    assert_eq!(page["messages"][0]["id"], id);
}

#[test]
fn memory_for_messages_without_ids_does_not_grow_with_their_number() {
    const BATCH_MESSAGES: usize = 1_000;
    let (_folder, node) = start();
    let at = &node.address;
    let memory = || metric(at, "sprawl_dedup_bytes");
    let body = json!(vec![json!({"topic": "t", "payload": ""}); BATCH_MESSAGES]).to_string();
    for _ in 0..10 {
        expect_ok(&request(at, "POST", "/publish/batch", &body));
    }
    let generated = memory();
    assert_eq!(window_ids(at), 0);

    // The node keeps about three batches of 1,024 ids, so fewer than half as many as it generated.
    let chosen = (0..5 * BATCH_MESSAGES).map(|id| json!({"topic": "t", "id": id, "payload": ""}));
    expect_ok(&request(at, "POST", "/publish/batch", &Value::from_iter(chosen).to_string()));
    let total = memory();
    assert!(2 * generated < total, "{generated} of {total} bytes are for generated ids");
}

mod multi_node {
    use super::*;
    use crate::failover::start_cluster;

    #[test]
    fn retry_through_any_node_is_a_duplicate_also_under_the_next_leader() {
        let mut nodes = start_cluster(3);
        nodes.create_topics(["t".to_owned()].into_iter());
        let leader = eventually("three replicas in sync", || {
            let topic = get(&nodes.node(0).address, "/topics/t").json();
            let partition = &topic["partitions"][0];
            let is_in_sync = partition["in_sync"].as_array()?.len() == 3;
            is_in_sync.then(|| nodes.index_of(&partition["leader"]))
        });
        let follower = nodes.node((leader + 1) % 3).address.clone();
        let finished = writer("w/0/1");
        let newest = writer("w/0/2");
        publish_until_answered(&follower, JSON, &finished, &["w-a"]);
        publish_until_answered(&follower, BINARY, &newest, &["w-b", "w-c"]);

        let assert_remembered = |at: &str| {
            for form in FORMS {
                let retried = publish_until_answered(at, form, &newest, &["w-b", "w-c"]);
                assert_eq!(retried, ["duplicate 1", "duplicate 2"], "{form} through {at}");
                let late = publish_until_answered(at, form, &finished, &["w-a"]);
                assert_eq!(late, ["409"], "{form} through {at}");
            }
        };
        nodes.live().for_each(|at| assert_remembered(&nodes.node(at).address));
        nodes.kill(leader);
        nodes.live().for_each(|at| assert_remembered(&nodes.node(at).address));
        assert_stored(&follower, &["w-a", "w-b", "w-c"]);
    }
}
