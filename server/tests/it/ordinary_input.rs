//! The node accepts input as people and common tools write it, and deeply structured input does not
//! inflate its memory.

use serde_json::{Value, json};

use crate::bad_input::{GROWTH_BYTES_MAX, assert_problem, resident_bytes};
use crate::http::{Connection, get, read_all, request};
use crate::process::{Node, SPRAWL, command};

#[track_caller]
fn accepted(node: &Node, method: &str, path: &str, body: &str) -> Value {
    let reply = request(&node.address, method, path, body);
    assert_eq!(reply.status, 200, "{body}: {}", reply.json());
    reply.json()
}

#[test]
fn batches_are_accepted_in_common_file_formats() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let [one, two] = ["one", "two"].map(|payload| json!({"topic": "t", "payload": payload}));
    let bodies = [
        format!("\u{feff}[\r\n{one},\r\n{two}\r\n]\r\n"),
        format!("\u{feff}{one}\r\n\r\n{two}\r\n"),
        format!("{one}{two}"),
        format!("{one:#}\n{two:#}\n"),
    ];
    for body in &bodies {
        accepted(&node, "POST", "/publish/batch", body);
    }
    let utf16: Vec<u8> = bodies[1].encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut connection = Connection::open(&node.address).expect("the node listens");
    let reply = connection.send("POST", "/publish/batch", &utf16).expect("a response");
    assert_problem(&reply, 400, "UTF-16", "a batch from PowerShell");
    let stored = read_all(&node.address, "t");
    let payloads: Vec<_> = stored.iter().filter_map(|one| one["payload"].as_str()).collect();
    assert_eq!(payloads, ["one", "two"].repeat(bodies.len()));
}

#[test]
fn fields_are_accepted_in_common_spellings() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    for body in [
        "\u{feff}{\"topic\":\"t\",\"id\":1042,\"key\":42,\"payload\":\"x\",\"ttl\":\"1h30m\"}\r\n",
        r#"{"topic":"t","payload_base64":"aGVs\nbG8=","headers":{"a":"1","a":2}}"#,
        r#"{"topic":"t","key":"tombstone"}"#,
        r#"{"topic":"t","key":"null","payload":null}"#,
    ] {
        accepted(&node, "POST", "/publish", body);
    }
    accepted(&node, "POST", "/topics/t/messages", "\u{feff}raw");
    let stored = read_all(&node.address, "t");
    let payloads: Vec<_> = stored.iter().filter_map(|one| one["payload"].as_str()).collect();
    assert_eq!(payloads, ["x", "hello", "", "null", "\u{feff}raw"]);
    assert_eq!((&stored[0]["id"], &stored[0]["key"]), (&json!("1042"), &json!("42")));
    assert_eq!(stored[1]["headers"], json!({"a": "1, 2"}));
    let millis = |field: &str| {
        let text = stored[0][field].as_str().expect("a time");
        sprawl_server_formats::duration::parse_time(text).expect("RFC 3339").0
    };
    assert_eq!(millis("expires_at") - millis("timestamp"), 5_400_000);

    for at in ["2020-01-01", "2020-01-01T01:00:00+01:00"] {
        let page = accepted(&node, "GET", &format!("/topics/t/messages?at={at}&wait=PT1S"), "");
        assert_eq!(page["messages"][0]["id"], "1042", "{at}");
    }
    let subscribe = "\u{feff}{\"topics\":[\"t\"],\"from\":\"2020-01-01\",\"ack_wait\":\"PT10S\"}";
    accepted(&node, "POST", "/subscribe", subscribe);
    let topic = accepted(&node, "PUT", "/topics/u", r#"{"durability":"LEADER","tier":"Disk"}"#);
    assert_eq!((&topic["durability"], &topic["tier"]), (&json!("leader"), &json!("disk")));
    accepted(&node, "GET", "/dht?detailed=True", "");
    assert!(get(&node.address, "/metrics?format=JSON").json().is_object());
}

#[test]
fn many_small_values_are_rejected_without_being_built() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    accepted(&node, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#);
    let before = resident_bytes(&node);
    let many = |item: &str| item.repeat((4 << 20) / item.len());
    let objects = many(r#"{"a":1},"#);
    let strings = many(r#""a","#);
    let fields = many(r#""a":"a","#);
    for (path, body, status) in [
        ("/publish", format!(r#"{{"topic":"t","payload":1,"headers":{{{fields}"a":""}}}}"#), 422),
        ("/subscribe", format!(r#"{{"topics":["t"],"from":[{objects}1]}}"#), 422),
        ("/subscriptions/s/ack", format!(r#"{{"tokens":[{strings}""]}}"#), 422),
        ("/publish/batch", format!("[{strings}1]"), 413),
    ] {
        let cause = if status == 413 { "at most 10000 messages" } else { "20000 JSON values" };
        assert_problem(&request(&node.address, "POST", path, &body), status, cause, path);
    }
    let grown = resident_bytes(&node).saturating_sub(before);
    assert!(grown < 2 * GROWTH_BYTES_MAX, "resident memory grew by {grown} bytes");
    let query = format!("/topics?{}", "a&".repeat(1_000));
    assert_problem(&get(&node.address, &query), 400, "more than 64 parameters", "a long query");
    let payload = format!("[{}1]", "1,".repeat(50_000));
    accepted(&node, "POST", "/publish", &format!(r#"{{"topic":"t","payload":{payload}}}"#));
    assert_eq!(read_all(&node.address, "t")[0]["payload"], payload);
}

#[test]
fn node_expands_home_and_warns_about_unused_variables() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let home = folder.path().join("home");
    let start = |log: &str| {
        let mut starting = command(SPRAWL);
        starting.args(["--http-port=0", "--data-dir=~/data"]).current_dir(folder.path());
        starting.env("HOME", &home).envs([("SPRAWL_SEEDS", "a:1"), ("MINIO_REGION", "a")]);
        Node::spawn(starting, folder.path().join(log))
    };
    let node = start("first.log");
    assert!(home.join("data/identity").exists() && !folder.path().join("~").exists());
    for warning in ["SPRAWL_SEEDS; did you mean SPRAWL_CLUSTER_SEEDS?", "ignoring MINIO_REGION"] {
        assert!(node.log().contains(warning), "{}", node.log());
    }
    accepted(&node, "POST", "/publish", r#"{"topic":"t","payload":"kept"}"#);
    assert!(node.stop().success());

    // Version 0.1.0 kept the data in a folder that is literally named `~`.
    std::fs::rename(&home, folder.path().join("~")).expect("the folder is renamed");
    let node = start("second.log");
    assert_eq!(read_all(&node.address, "t")[0]["payload"], "kept");
    assert!(node.log().contains("used without expansion"), "{}", node.log());
}
