//! The names that responses reveal.

use serde_json::{Value, json};

use super::{Client, grant};
use crate::http::Connection;
use crate::security::SecureNode;

#[test]
fn responses_hold_only_names_that_the_caller_may_see() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.subscribe(json!({"id": "hidden-s", "topics": ["shown", "hidden"]}));
    admin.subscribe(json!({"group": "hidden-g", "topics": ["shown"]}));
    admin.subscribe(json!({"id": "s", "topics": ["shown", "hidden"]}));
    let member = admin.subscribe(json!({"group": "g", "topics": ["shown", "hidden"]}));
    let client = Client::with_grants(&node, "app", &[grant("publish", "shown", "s g")]);
    let monitor = Client { node: &node, token: node.token_with(json!({"cluster": "monitor"})) };
    let member = format!("/subscriptions/{member}");
    for path in [
        "/topics?internal=true",
        "/topics/shown",
        "/subscriptions",
        "/subscriptions/s",
        &member,
        "/consumer-groups",
        "/consumer-groups/g",
        "/offsets",
        "/offsets?topic=shown",
        "/offsets?group_id=g",
    ] {
        let shown = client.get(path).to_string();
        assert!(shown.contains("shown"), "{path}: {shown}");
        assert!(!shown.contains("hidden") && !shown.contains("_sys"), "{path}: {shown}");
        assert!(monitor.get(path).to_string().contains("hidden"), "{path}");
    }
    let topics = client.get("/topics");
    assert_eq!(
        (&topics["count"], &topics["topics"][0]["subscriber_count"]),
        (&json!(1), &json!(2))
    );
    assert_eq!(client.get("/subscriptions")["count"], 2);
}

#[test]
fn denial_does_not_reveal_whether_a_name_exists() {
    let node = SecureNode::start();
    Client::admin(&node).subscribe(json!({"group": "present", "topics": ["present"]}));
    let client = Client::with_grants(&node, "app", &[grant("admin", "own", "own")]);
    for request in [
        "GET /topics/NAME",
        "PATCH /topics/NAME",
        "GET /topics/NAME/messages?partition=7",
        "GET /subscriptions/NAME",
        "GET /subscriptions/NAME/messages",
        "DELETE /consumer-groups/NAME",
        "GET /offsets?topic=NAME",
        "GET /offsets?group_id=NAME",
        "GET /offsets/NAME/own",
        "PUT /offsets/NAME/own",
    ] {
        let [present, absent] = ["present", "absent"].map(|name| {
            client.denied(&request.replace("NAME", name), Value::Null).replace(name, "NAME")
        });
        assert_eq!(present, absent);
    }
    client.expect(404, "GET /topics/own", Value::Null);
    client.expect(422, "GET /topics/a..b", Value::Null);
    client.expect(405, "DELETE /publish", Value::Null);
}

#[test]
fn request_is_denied_before_its_body_is_read() {
    let node = SecureNode::start();
    let token = node.token_with(json!({"cluster": "monitor"}));
    for target in ["POST /publish", "PUT /topics/orders", "POST /auth/roles"] {
        let head = format!(
            "{target} HTTP/1.1\r\nhost: node\r\nauthorization: Bearer {token}\r\n\
             content-length: 1000\r\n\r\n"
        );
        let mut connection = Connection::open(&node.address).expect("the node listens");
        assert_eq!(connection.send_raw(head.as_bytes()).expect("a response").status, 403);
    }
}
