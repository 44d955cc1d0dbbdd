//! The names that responses reveal.

use serde_json::{Value, json};

use super::{Client, grant, text};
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
fn dead_letter_target_is_hidden_and_survives_a_read_modify_write() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("secret");
    let grants = [grant("admin", "shown secret", "")];
    let setter = Client::with_grants(&node, "setter", &grants);
    setter.expect(200, "PUT /topics/shown", json!({"dead_letter_topic": "secret"}));
    // The route now waits for a grant on its target.
    admin.expect(200, "PUT /auth/roles/setter", json!({"grants": [grant("admin", "shown", "")]}));
    let target = |of: &Client<'_>| of.get("/topics/shown")["config"]["dead_letter_topic"].take();
    assert_eq!(target(&setter), "secret");

    let client = Client::with_grants(&node, "app", &[grant("admin", "shown new", "")]);
    for path in ["/topics", "/topics/shown", "/owners", "/topics/shown/consequences"] {
        let shown = client.get(path).to_string();
        assert!(!shown.contains("secret"), "{path}: {shown}");
    }
    let mut topic = client.get("/topics/shown");
    assert!(topic["dead_letter_paused"].to_string().contains("on another topic"), "{topic}");
    let mut config = topic["config"].take();
    assert_eq!(config["dead_letter_topic"], "[hidden]");
    config["retention"] = "90d".into();
    for request in ["PUT /topics/shown", "PATCH /topics/shown"] {
        let answer = client.expect(200, request, config.clone());
        assert!(!answer.to_string().contains("secret"), "{answer}");
        assert_eq!(target(&admin), "secret");
    }
    client.expect(422, "PUT /topics/new", config);
    client.expect(200, "PATCH /topics/shown", json!({"dead_letter_topic": null}));
    assert_eq!(target(&admin), Value::Null);
}

#[test]
fn actors_show_only_the_names_that_the_caller_may_see() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("shown");
    admin.publish("secret_in");
    admin.expect(200, "PUT /topics/secret_sender", json!({"dead_letter_topic": "shown"}));
    for sql in [
        "CREATE STREAM secret_job AS SELECT 1 AS one FROM shown",
        // The output decides who sees a job, and not its name.
        "CREATE STREAM shown_name WITH (topic = 'secret_out') AS SELECT 1 AS one FROM shown",
        "CREATE STREAM inward WITH (errors_topic = 'secret_a') AS SELECT 1 AS one FROM secret_in",
        "CREATE STREAM onward WITH (errors_topic = 'secret_b') AS SELECT 1 AS one FROM shown",
    ] {
        admin.expect(201, "POST /sql", json!({"sql": sql}));
    }
    let grants = [grant("admin", "shown shown_name inward onward", "")];
    let client = Client::with_grants(&node, "app", &grants);
    for (request, body) in [
        ("GET /owners", Value::Null),
        ("GET /owners?topic=shown", Value::Null),
        ("GET /topics/shown/consequences", Value::Null),
        ("GET /jobs", Value::Null),
        ("GET /jobs/inward", Value::Null),
        ("POST /sql", json!({"sql": "SHOW JOBS"})),
        ("POST /sql", json!({"sql": "DESCRIBE onward"})),
    ] {
        let shown = client.expect(200, request, body.clone()).to_string();
        assert!(!shown.contains("secret") && !shown.contains("shown_name"), "{request}: {shown}");
        assert!(admin.expect(200, request, body).to_string().contains("secret"), "{request}");
    }
    // A team still learns that others use its topic, and who they are.
    let actors = client.get("/owners?topic=shown")["actors"].take();
    let mut names: Vec<_> =
        actors.as_array().expect("a list").iter().map(|one| text(&one["name"])).collect();
    names.sort();
    assert_eq!(names, ["[hidden]", "[hidden]", "[hidden]", "onward"]);
    assert_eq!(client.get("/jobs/inward")["sql"], "[hidden]");
    assert!(text(&client.get("/jobs/onward")["sql"]).ends_with("FROM shown"));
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
