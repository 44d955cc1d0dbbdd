//! The basics on one node: publishing, reading, subscribing, and no rejections under light load.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};

use crate::http::{Connection, get, read_all, request};
use crate::process::{Node, eventually};
use crate::shutdown::connections_to;

#[test]
fn published_message_is_read_back_unchanged() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let sent = json!({
        "topic": "orders.paid", "payload": "line\n\u{1f980} \"x\"", "id": "order-1", "key": "k",
        "headers": {"b": "1", "a": "2"}, "content_type": "text/plain",
    });
    let first = request(at, "POST", "/publish", &sent.to_string());
    assert_eq!(first.status, 200, "{:?}", first.json());
    let wanted = json!({
        "status": "published", "id": "order-1", "topic": "orders.paid", "partition": 0,
        "offset": 0, "duplicate": false, "stored": "yes",
    });
    assert_eq!(first.json(), wanted);
    let again = request(at, "POST", "/publish", &sent.to_string()).json();
    assert_eq!((&again["duplicate"], &again["offset"]), (&json!(true), &json!(0)));
    for (field, value, read) in [
        ("payload", json!(""), json!("")),
        ("payload", json!({"a": [1, null]}), json!("{\"a\":[1,null]}")),
        ("payload", json!(null), json!("null")),
        ("payload_base64", json!("/wA="), json!("/wA=")),
        ("payload_base64", json!("aGVsbG8="), json!("hello")),
    ] {
        let sent = json!({"topic": "forms", field: value});
        let reply = request(at, "POST", "/publish", &sent.to_string()).json();
        let id = reply["id"].as_str().expect("the node makes an id").to_owned();
        let form = id.replace(|digit: char| digit.is_ascii_hexdigit(), "0");
        assert_eq!(form, "000000000000000-0000000000000000", "{id}");
        let path = format!("/topics/forms/messages?offset={}", reply["offset"]);
        let message = get(at, &path).json()["messages"][0].clone();
        assert_eq!(message["id"], json!(id));
        let payload = message.get("payload").or(message.get("payload_base64"));
        assert_eq!(payload, Some(&read), "{sent}");
    }
    let message = &read_all(at, "orders.paid")[0];
    for field in ["topic", "payload", "id", "key", "headers", "content_type"] {
        assert_eq!(message[field], sent[field], "{field}");
    }
    let timestamp = message["timestamp"].as_str().expect("valid text");
    assert!(timestamp.starts_with("20") && timestamp.ends_with('Z'), "{timestamp}");
}

#[test]
fn message_is_redelivered_until_acknowledged() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    request(at, "POST", "/publish", r#"{"topic":"t","payload":"before"}"#);
    let wanted = r#"{"id":"s","topics":["t","other"],"ack_wait":"200ms"}"#;
    let created = request(at, "POST", "/subscribe", wanted).json();
    assert_eq!(created["status"], "subscribed", "{created}");
    assert_eq!(created["topics"], json!(["other", "t"]));
    request(at, "POST", "/publish", r#"{"topic":"t","payload":"after"}"#);
    let pull = || {
        let page = get(at, "/subscriptions/s/messages?wait=10s").json();
        page["messages"].as_array().expect("messages").clone()
    };
    let first = pull();
    let second = pull();
    assert_eq!((first.len(), &first[0]["payload"]), (1, &json!("after")), "{first:?}");
    assert_eq!((&first[0]["attempt"], &second[0]["attempt"]), (&json!(1), &json!(2)));
    let tokens = json!({ "tokens": [second[0]["ack_token"]] }).to_string();
    let acked = request(at, "POST", "/subscriptions/s/ack", &tokens).json();
    assert_eq!(acked, json!({"acked": 1, "expired": []}));
    let page = get(at, "/subscriptions/s/messages?wait=500ms").json();
    assert_eq!(page, json!({"messages": []}));
    let listed = get(at, "/subscriptions").json();
    assert_eq!((&listed["count"], &listed["subscriptions"][0]["id"]), (&json!(1), &json!("s")));
    assert_eq!(get(at, "/subscriptions/s").json()["ack_wait"], json!(0.2));
    let differs = request(at, "POST", "/subscribe", r#"{"id":"s","topics":["else"]}"#);
    assert_eq!(differs.status, 409, "{:?}", differs.json());
}

/// The message does not lose a delivery attempt either.
#[test]
fn disconnected_poller_does_not_lease_a_message() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"],"max_deliver":1}"#);
    let port = at.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    for _ in 0..10 {
        let mut gone = TcpStream::connect(at).expect("a connection");
        let poll = b"GET /subscriptions/s/messages?wait=30s HTTP/1.1\r\nHost: localhost\r\n\r\n";
        gone.write_all(poll).expect("the node listens");
        // This round trip gives the node time to read the poll.
        assert_eq!(get(at, "/health/live").status, 200);
    }
    let left = || connections_to(port, &["01", "08"]);
    eventually("all connections are closed", || (left() == 0).then_some(()));
    request(at, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#);
    let page = get(at, "/subscriptions/s/messages?wait=10s").json();
    assert_eq!(page["messages"][0]["attempt"], json!(1), "{page}");
}

#[test]
fn status_endpoints_and_metrics_are_consistent() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    for number in 0..3 {
        let body = format!(r#"{{"topic":"t","payload":"{number}"}}"#);
        assert_eq!(request(at, "POST", "/publish", &body).status, 200);
    }
    request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#);
    let topics = get(at, "/topics").json();
    let topic = &topics["topics"][0];
    assert_eq!((&topics["count"], &topic["name"]), (&json!(1), &json!("t")), "{topics}");
    assert_eq!(topic["message_count"], json!(3), "{topics}");
    assert_eq!((&topic["subscriber_count"], &topic["storage_tier"]), (&json!(1), &json!("disk")));
    let described = get(at, "/topics/t").json();
    assert_eq!(described["partitions"][0]["end_offset"], json!(3), "{described}");
    assert_eq!(described["partitions"][0]["serving"], json!(true), "{described}");
    let health = get(at, "/health");
    assert_eq!((health.status, &health.json()["cluster_size"]), (200, &json!(1)));
    assert_eq!(health.json()["nodeId"], get(at, "/status").json()["node_id"]);
    let metrics = get(at, "/metrics?format=json").json();
    assert_eq!(metrics["router"]["published"], json!(3), "{metrics}");
    assert_eq!(metrics["storage"]["messages"], json!(3), "{metrics}");
    assert!(metrics["system"]["process_resident_bytes"].as_u64() > Some(1 << 20), "{metrics}");
    let text = String::from_utf8(get(at, "/metrics").body).expect("valid text");
    assert!(text.contains("\nsprawl_published_total 3\n") && text.ends_with("# EOF\n"), "{text}");
    let document = get(at, "/openapi.json").json();
    let index = get(at, "/").json();
    let paths = document["paths"].as_object().expect("paths").values();
    let methods: usize = paths.filter_map(|path| path.as_object()).map(|path| path.len()).sum();
    assert_eq!(index["endpoints"].as_array().map(Vec::len), Some(methods), "{index}");
}

#[test]
fn light_load_is_never_rejected_and_survives_a_kill() {
    const MESSAGES: u64 = 500;
    const PARALLEL: usize = 20;
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let node = Node::start(&data);
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL {
            scope.spawn(|| {
                let mut connection = Connection::open(&node.address).expect("connect to the node");
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= MESSAGES {
                        return;
                    }
                    let body =
                        json!({"topic": "t", "id": format!("m-{number}"), "payload": number});
                    let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
                    let reply = reply.expect("get a response");
                    assert_eq!(reply.status, 200, "{}", reply.json());
                }
            });
        }
    });
    let before = read_all(&node.address, "t");
    assert_all_stored(&before, MESSAGES);
    node.kill();
    let node = Node::start(&data);
    assert_eq!(read_all(&node.address, "t"), before, "the same after the kill");
}

fn assert_all_stored(messages: &[Value], count: u64) {
    let by_id: BTreeMap<&str, &Value> = messages
        .iter()
        .map(|message| (message["id"].as_str().expect("an id"), &message["payload"]))
        .collect();
    assert_eq!((messages.len() as u64, by_id.len() as u64), (count, count));
    for number in 0..count {
        assert_eq!(by_id.get(&*format!("m-{number}")), Some(&&json!(number.to_string())));
    }
    for (at, message) in messages.iter().enumerate() {
        assert_eq!(message["offset"], json!(at), "offsets are dense");
    }
}
