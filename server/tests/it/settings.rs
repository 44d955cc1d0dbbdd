//! Topic and subscription settings over HTTP: each takes effect, or is rejected with a reason.

use serde_json::{Value, json};

use crate::bad_input::{GROWTH_BYTES_MAX, assert_problem, resident_bytes};
use crate::http::{Connection, get, request};
use crate::process::{Node, run};
use crate::sprawlctl::ctl;

fn start(flags: &[&str]) -> (Node, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("create temp dir");
    (Node::start_with(&folder.path().join("data"), flags), folder)
}

#[track_caller]
fn ok(node: &Node, method: &str, path: &str, body: Value) -> Value {
    let reply = request(&node.address, method, path, &body.to_string());
    assert_eq!(reply.status, 200, "{method} {path} {body}: {}", reply.json());
    reply.json()
}

#[track_caller]
fn assert_rejected(
    node: &Node,
    method: &str,
    path: &str,
    body: Value,
    (status, detail): (u16, &str),
) {
    let body = body.to_string();
    assert_problem(&request(&node.address, method, path, &body), status, detail, &body);
}

#[test]
fn patch_removes_a_filter_and_an_expiry() {
    let (node, _folder) = start(&[]);
    let filter = json!({"headers": {"Region": "eu"}});
    ok(&node, "POST", "/subscribe", json!({"id": "s", "topics": ["t"], "filter": filter}));
    let plain = json!({"id": "s", "topics": ["t"]});
    assert_rejected(&node, "POST", "/subscribe", plain.clone(), (409, "it has a filter"));

    let raw = "POST /topics/t/messages HTTP/1.1\r\nhost: localhost\r\nSprawl-Header-Region: eu\r\n\
               content-length: 3\r\n\r\nraw";
    let mut connection = Connection::open(&node.address).expect("connect to the node");
    assert_eq!(connection.send_raw(raw.as_bytes()).expect("get a response").status, 200);
    let printed = run(ctl(&node.address).args(["subscribe", "-t", "t", "--id", "s", "--max", "1"]));
    assert_eq!(String::from_utf8_lossy(&printed.stdout).trim(), "raw", "{printed:?}");

    let path = "/subscriptions/s";
    assert_rejected(&node, "PATCH", path, json!({"max_deliver": 0}), (422, "max_deliver: "));
    assert_rejected(&node, "PATCH", path, json!({"topics": ["u"]}), (400, "field 'topics'"));
    assert_rejected(
        &node,
        "PATCH",
        path,
        json!({"filter": {"key": []}}),
        (422, "matches no message"),
    );
    let response = ok(&node, "PATCH", path, json!({"ack_wait": "5s"}));
    assert_eq!((&response["ack_wait"], &response["filter"]), (&json!(5.0), &filter));
    let response = ok(&node, "PATCH", path, json!({"filter": null, "expires": null}));
    assert_eq!((response.get("filter"), response.get("expires")), (None, Some(&Value::Null)));
    ok(&node, "POST", "/subscribe", plain);
    ok(&node, "POST", "/publish", json!({"topic": "t", "payload": "unfiltered"}));
    let pulled = get(&node.address, "/subscriptions/s/messages?wait=30s").json();
    assert_eq!(pulled["messages"][0]["payload"], "unfiltered");

    ok(&node, "POST", "/subscribe", json!({"id": "ever", "topics": ["t"], "expires": null}));
    assert_eq!(get(&node.address, "/subscriptions/ever").json().get("expires"), Some(&Value::Null));
}

#[test]
fn put_keeps_what_it_omits_and_resets_what_it_names() {
    let (node, _folder) = start(&[]);
    let path = "/topics/ledger";
    let settings = json!({"retention": null, "ttl": "1h", "compression": "lz4", "tier": "disk"});
    let mut expected = ok(&node, "PUT", path, settings);
    expected["partitions"] = json!(2);
    assert_eq!(ok(&node, "PUT", path, json!({"partitions": 2})), expected);

    expected["retention"] = json!(604_800.0);
    expected["compression"] = json!("producer");
    expected["ttl"] = json!(60.0);
    let reset = json!({"reset": ["retention", "compression", "ttl"], "ttl": "1m"});
    assert_eq!(ok(&node, "PUT", path, reset), expected);
    assert_rejected(&node, "PUT", path, json!({"reset": ["partitions"]}), (422, "reset: "));

    let output =
        run(ctl(&node.address).args(["topics", "update", "ledger", "--reset", "ttl,tier"]));
    assert!(output.status.success(), "{output:?}");
    let config = get(&node.address, path).json()["config"].take();
    assert_eq!((&config["ttl"], &config["tier"]), (&Value::Null, &Value::Null));
}

#[test]
fn compaction_lifts_only_a_default_retention() {
    let (node, _folder) = start(&[]);
    let retention = |topic: &str, body: Value| {
        ok(&node, "PUT", &format!("/topics/{topic}"), body)["retention"].as_f64()
    };
    let compact = json!({"compaction": true});
    let week = Some(604_800.0);
    assert_eq!(retention("new", compact.clone()), None);
    assert_eq!(retention("later", json!({})), week);
    assert_eq!(retention("later", compact.clone()), None);
    assert_eq!(retention("stated", json!({"retention": "7d"})), week);
    assert_eq!(retention("stated", compact.clone()), week);
    assert_eq!(retention("stated", json!({"reset": ["retention"]})), None);
    assert_eq!(retention("stated", json!({"reset": ["retention", "compaction"]})), week);
    assert_eq!(retention("stated", compact), None);
}

#[test]
fn only_a_subscription_with_a_generated_id_expires_by_default() {
    let (node, _folder) = start(&[]);
    ok(&node, "PATCH", "/cluster/defaults", json!({"group_expires": "1d"}));
    let expires = |id: &str| {
        ok(&node, "PATCH", &format!("/subscriptions/{id}"), json!({}))["expires"].as_f64()
    };
    ok(&node, "POST", "/subscribe", json!({"id": "named", "topics": ["t"]}));
    ok(&node, "POST", "/subscribe", json!({"group": "group", "topics": ["t"]}));
    let generated = ok(&node, "POST", "/subscribe", json!({"topics": ["t"]}));
    let generated = generated["id"].as_str().expect("an id");
    assert_eq!(["named", "group", generated].map(expires), [None, None, Some(604_800.0)]);
}

#[test]
fn backup_schedule_keeps_what_a_put_omits() {
    let (node, folder) = start(&[]);
    let location = folder.path().join("backups");
    std::fs::create_dir(&location).expect("create the folder");
    let path = "/backup-schedules/daily";
    let first = ok(&node, "PUT", path, json!({"every": "1d", "keep": 90, "location": location}));
    let second = ok(&node, "PUT", path, json!({"every": "2d"}));
    assert_eq!((&second["keep"], &second["location"]), (&json!(90), &first["location"]));
}

#[test]
fn start_position_in_the_future_is_rejected() {
    let (node, _folder) = start(&[]);
    ok(&node, "POST", "/publish", json!({"topic": "t", "payload": "x"}));
    let from = |topic: &str, from: Value| json!({"topics": [topic], "from": from});
    for (body, detail) in [
        (from("t", json!(2)), "beyond the end of partition 0 of topic 't', which ends at 1"),
        (from("t", json!(1_767_225_600)), "RFC 3339"),
        (from("missing", json!(1)), "beyond the end"),
        (from("t", json!("2999-01-01T00:00:00Z")), "is in the future"),
    ] {
        assert_rejected(&node, "POST", "/subscribe", body, (422, detail));
    }
    assert_eq!(get(&node.address, "/subscriptions").json()["count"], 0);
    let waiting = get(&node.address, "/topics/t/messages?at=2999-01-01T00:00:00Z&wait=1s");
    assert_problem(&waiting, 422, "is in the future", "a read that waits");
    ok(&node, "POST", "/subscribe", from("t", json!(1)));
    let id = ok(&node, "POST", "/subscribe", from("t", json!("2020-01-01")))["id"].clone();
    let path = format!("/subscriptions/{}", id.as_str().expect("an id"));
    assert_eq!(get(&node.address, &path).json()["from"], "2020-01-01T00:00:00.000Z");
}

#[test]
fn topic_settings_that_cannot_take_effect_are_reported() {
    let (node, _folder) = start(&[]);
    let above = (422, "min_in_sync (3) is above replication");
    assert_rejected(&node, "PUT", "/topics/t", json!({"replication": 1, "min_in_sync": 3}), above);
    let response = ok(&node, "PUT", "/topics/t", json!({"min_in_sync": 3}));
    assert!(response["warnings"][0].to_string().contains("only 1 is in effect"), "{response}");
    assert_rejected(&node, "PATCH", "/topics/t", json!({"replication": 2}), above);
    let response = ok(&node, "PUT", "/topics/u", json!({"max_message_bytes": "32MiB"}));
    assert!(response["warnings"][0].to_string().contains("--body-max-size"), "{response}");
    let again = json!({"dead_letter_topic": "other"});
    assert_rejected(&node, "PUT", "/topics/_dead.t", again, (422, "holds dead letters"));
}

#[test]
fn creation_options_reach_every_endpoint() {
    let flags = ["--max-topics", "1", "--max-subscriptions", "1", "--auto-create-topics", "false"];
    let (node, _folder) = start(&flags);
    let missing = (404, "--auto-create-topics is off");
    assert_rejected(&node, "POST", "/publish", json!({"topic": "t", "payload": "x"}), missing);
    assert_rejected(&node, "POST", "/subscribe", json!({"topics": ["t"]}), missing);
    ok(&node, "PUT", "/topics/t", json!({}));
    assert_rejected(&node, "PUT", "/topics/u", json!({}), (409, "--max-topics"));
    ok(&node, "POST", "/subscribe", json!({"topics": ["t"]}));
    assert_rejected(
        &node,
        "POST",
        "/subscribe",
        json!({"topics": ["t"]}),
        (409, "--max-subscriptions"),
    );
}

#[test]
fn rejected_subscription_uses_memory_proportional_to_its_body() {
    let (node, _folder) = start(&[]);
    let before = resident_bytes(&node);
    let objects = format!("[{}1]", r#"{"a":1},"#.repeat(200_000));
    let texts = format!(r#"[{}"1"]"#, r#""1","#.repeat(800_000));
    for fields in [
        format!(r#""topics":["t"],"from":{objects}"#),
        format!(r#""topics":["t"],"ack_wait":{objects}"#),
        format!(r#""topics":["t"],"filter":{{"key":{objects}}}"#),
        format!(r#""topics":["t"],"filter":{{"key":{texts}}}"#),
        format!(r#""topics":{texts}"#),
    ] {
        let reply = request(&node.address, "POST", "/subscribe", &format!("{{{fields}}}"));
        assert!(matches!(reply.status, 400 | 422), "{}", reply.json());
        let growth = resident_bytes(&node).saturating_sub(before);
        assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes after {}", &fields[..30]);
    }
}
