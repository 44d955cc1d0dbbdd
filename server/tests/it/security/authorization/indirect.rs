//! Reads and writes of topics that a request does not name, or that do not exist yet.

use serde_json::{Value, json};

use super::{Client, grant, message, text};
use crate::process::eventually;
use crate::security::SecureNode;

/// Dead-letters the available messages of a subscription, and waits for them in `target`.
fn dead_letter(admin: &Client, consumer: &Client, id: &str, target: &str) {
    let tokens: Vec<_> = consumer.pull(id).iter().map(|one| one["ack_token"].clone()).collect();
    let nack = json!({"tokens": tokens, "dead_letter": true});
    consumer.expect(200, &format!("POST /subscriptions/{id}/nack"), nack);
    eventually("a dead letter", || {
        let topic = admin.node.admin("GET", &format!("/topics/{target}"), "").json();
        (topic["message_count"].as_u64()? > 0).then_some(())
    });
}

#[test]
fn grant_must_cover_every_topic_that_a_pattern_can_match() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("orders.eu");
    let client = Client::with_grants(&node, "app", &[grant("consume", "orders.*", ">")]);
    for topics in [json!(["orders.>"]), json!(["*.eu"]), json!([">"]), json!(["orders.eu", "x.*"])]
    {
        client.denied("POST /subscribe", json!({"id": "s", "topics": topics}));
        client.denied("POST /subscribe", json!({"group": "g", "topics": topics}));
        client.denied("POST /consumer-groups", json!({"id": "g", "topics": topics}));
    }
    assert_eq!(admin.get("/subscriptions")["count"], 0);

    // A grant on the id does not open a wider subscription of another client.
    admin.subscribe(json!({"id": "wide", "topics": ["orders.>"]}));
    let reason = client.denied("GET /subscriptions/wide/messages", Value::Null);
    assert!(!reason.contains("orders"), "{reason}");
    let member = client.subscribe(json!({"group": "g", "topics": ["orders.*"]}));
    assert_eq!(client.pull(&member)[0]["topic"], "orders.eu");
    admin.expect(200, "PUT /consumer-groups/g", json!({"topics": ["orders.>"]}));
    client.denied(&format!("GET /subscriptions/{member}/messages"), Value::Null);
    client.denied("POST /subscribe", json!({"group": "g"}));
    client.expect(200, &format!("DELETE /subscriptions/{member}"), Value::Null);

    let manager = Client::with_grants(&node, "ops", &[grant("manage", "orders.>", ">")]);
    manager.denied("PUT /consumer-groups/g", json!({"topics": ["orders.>", "pay.>"]}));
}

#[test]
fn automatic_creation_needs_manage() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let client = Client::with_grants(&node, "app", &[grant("publish consume", "a.> _dead.>", ">")]);
    let problem = client.expect(403, "POST /publish", message("a.new"));
    assert!(text(&problem["detail"]).contains("manage on topic a.new"), "{problem}");
    client.denied("POST /topics/a.new/messages", json!("text"));
    client.denied("POST /subscribe", json!({"id": "s", "topics": ["a.new"]}));
    client.denied("POST /subscribe", json!({"id": "s", "topics": ["_dead.a.new"]}));
    client.denied("POST /subscribe", json!({"group": "g", "topics": ["a.new"]}));
    client.denied("POST /consumer-groups", json!({"id": "g", "topics": ["a.new"]}));
    admin.expect(404, "GET /topics/a.new", Value::Null);

    Client::with_grants(&node, "owner", &[grant("admin", "a.>", "")]).publish("a.new");
    let batch = json!([message("a.new"), message("a.other"), message("b")]);
    let results = client.expect(207, "POST /publish/batch", batch);
    let statuses = [0, 1, 2].map(|at| results[at]["status"].clone());
    assert_eq!(statuses, [json!("published"), json!(403), json!(403)]);
    client.subscribe(json!({"id": "s", "topics": ["a.new", "_dead.a.new"]}));
    admin.expect(404, "GET /topics/a.other", Value::Null);
}

#[test]
fn dead_letter_target_follows_a_longer_retention_if_the_client_manages_it() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("jobs");
    admin.publish("failed");
    let retention = |topic: &str| {
        admin.expect(200, &format!("GET /topics/{topic}"), Value::Null)["config"]["retention"]
            .take()
    };
    let chosen = json!({"retention": "30d", "dead_letter_topic": "failed"});
    for body in [chosen, json!({"retention": "60d"})] {
        admin.expect(200, "PATCH /topics/jobs", body);
        assert_eq!(retention("failed"), retention("jobs"));
    }
    let before = retention("failed");
    let other = Client::with_grants(&node, "other", &[grant("admin", "jobs", "")]);
    let response = other.expect(200, "PATCH /topics/jobs", json!({"retention": "90d"}));
    assert!(response["warnings"].to_string().contains("retention of [hidden]"), "{response}");
    assert_eq!(retention("failed"), before);
}

#[test]
fn dead_letters_need_their_own_grants() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("pay");
    admin.publish("mine");
    let to = |target: &str| json!({"dead_letter_topic": target});
    let grants = [grant("manage", "pay", ""), grant("admin", "mine", "")];
    let blind = Client::with_grants(&node, "blind", &grants);
    assert!(blind.denied("PATCH /topics/pay", to("mine")).contains("consume on topic pay"));
    assert!(blind.denied("PATCH /topics/mine", to("pay")).contains("publish on topic pay"));
    blind.denied("PATCH /topics/mine", to("_dead.pay"));
    blind.expect(200, "PATCH /topics/pay", to("_dead.pay"));
    let grants = [grant("admin", "mine", ""), grant("publish", "pay absent", "")];
    let writer = Client::with_grants(&node, "writer", &grants);
    assert!(writer.denied("PATCH /topics/mine", to("absent")).contains("manage on topic absent"));
    writer.expect(200, "PATCH /topics/mine", to("pay"));

    let consumer = Client::with_grants(&node, "consumer", &[grant("consume", ">", ">")]);
    consumer.subscribe(json!({"id": "s", "topics": ["pay"]}));
    dead_letter(&admin, &consumer, "s", "_dead.pay");
    consumer.denied("GET /topics/_dead.pay/messages", Value::Null);
    let operator = Client::with_grants(&node, "operator", &[grant("admin", "_dead.>", "")]);
    assert_eq!(operator.get("/topics/_dead.pay/messages")["messages"][0]["payload"], "text");
    operator.denied("POST /topics/_dead.pay/redrive", Value::Null);
    let manager = Client::with_grants(&node, "manager", &[grant("manage", "_dead.pay", "")]);
    assert!(!manager.denied("POST /topics/_dead.pay/redrive", Value::Null).contains("topic pay"));
    let grants = [grant("manage", "_dead.pay", ""), grant("publish", "pay", "")];
    let mover = Client::with_grants(&node, "mover", &grants);
    assert_eq!(mover.expect(200, "POST /topics/_dead.pay/redrive", Value::Null)["redriven"], 1);
}

#[test]
fn redrive_does_not_follow_a_forged_header() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("pay");
    let grants = [grant("admin", "mine", ""), grant("publish", "absent", "")];
    let client = Client::with_grants(&node, "app", &grants);
    for target in ["pay", "absent", "_dead.pay"] {
        let forged =
            json!({"topic": "mine", "payload": "x", "headers": {"Sprawl-Dead-Topic": target}});
        client.expect(200, "POST /publish", forged);
        assert!(client.denied("POST /topics/mine/redrive", Value::Null).contains(target));
        assert_eq!(client.get("/topics/mine")["message_count"], 1);
        client.expect(200, "DELETE /topics/mine/messages", Value::Null);
    }
    assert_eq!(admin.get("/topics/pay")["message_count"], 1);
    admin.expect(404, "GET /topics/absent", Value::Null);
}

#[test]
fn system_topics_are_protected() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.subscribe(json!({"group": "g", "topics": ["orders"]}));
    admin.denied("GET /topics/_sys.groups/messages", Value::Null);
    eventually("the audit topic", || {
        (node.admin("GET", "/topics/_audit", "").status == 200).then_some(())
    });
    let wide = Client::with_grants(&node, "wide", &[grant("admin", "> _dead.>", ">")]);
    wide.denied("GET /topics/_audit/messages", Value::Null);
    wide.denied("POST /subscribe", json!({"id": "s", "topics": ["_audit"]}));
    eventually("a denial in the audit log", || {
        let events = admin.get("/audit?outcome=denied&principal=token:wide");
        (events["events"][0]["resource"] == "topic _audit").then_some(())
    });
    wide.subscribe(json!({"id": "dead", "topics": ["_dead.>"]}));

    let auditor = Client::with_grants(&node, "auditor", &[grant("admin", "_audit", ">")]);
    auditor.get("/topics/_audit/messages");
    auditor.denied("DELETE /topics/_audit", Value::Null);
    auditor.denied("DELETE /topics/_audit/messages", Value::Null);
    auditor.denied("PATCH /topics/_audit", json!({"retention": "1s"}));
    auditor.denied("POST /store/tiers", json!({"topic": "_audit", "tier": "memory"}));
    auditor.expect(422, "POST /publish", message("_audit"));
    auditor.subscribe(json!({"id": "s", "topics": ["_audit"]}));
    dead_letter(&admin, &auditor, "s", "_dead._audit");
    wide.denied("GET /topics/_dead._audit/messages", Value::Null);
    wide.denied("GET /subscriptions/dead/messages", Value::Null);
}

#[test]
fn generated_id_belongs_to_its_creator_and_to_managers() {
    let node = SecureNode::start();
    Client::admin(&node).publish("orders");
    let owner = Client::with_grants(&node, "owner", &[grant("consume", "orders", "")]);
    owner.denied("POST /subscribe", json!({"id": "named", "topics": ["orders"]}));
    let id = owner.subscribe(json!({"topics": ["orders"]}));
    assert_eq!(owner.subscribe(json!({"id": id, "topics": ["orders"]})), id);
    let path = format!("/subscriptions/{id}");

    let other = Client::with_grants(&node, "other", &[grant("consume", ">", ">")]);
    other.denied(&format!("GET {path}/messages"), Value::Null);
    other.denied(&format!("GET {path}"), Value::Null);
    other.denied("POST /subscribe", json!({"id": id, "topics": ["orders"]}));
    assert_eq!(other.get("/subscriptions")["count"], 0);
    let named = Client::with_grants(&node, "named", &[grant("consume", "orders", &id)]);
    named.get(&path);
    let manager = Client::with_grants(&node, "manager", &[grant("manage", "", ">")]);
    manager.expect(200, &format!("PATCH {path}"), json!({"max_deliver": 9}));
    manager.denied(&format!("GET {path}/messages"), Value::Null);

    assert_eq!(owner.pull(&id).len(), 1);
    assert_eq!(owner.get("/subscriptions")["subscriptions"][0]["id"], id);
    owner.expect(200, &format!("DELETE {path}"), Value::Null);
}

#[test]
fn documented_role_confines_each_principal_to_its_own_topics() {
    let page = include_str!("../../../../../docs/operating/security/authorization.md");
    let role = page.split("```json").nth(1).and_then(|rest| rest.split("```").next());
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let role = serde_json::from_str(role.expect("a JSON block")).expect("a role");
    admin.expect(201, "POST /auth/roles", role);
    admin.publish("orders.eu");
    let client = Client::with_grants(&node, "billing-1", &[]);
    client.publish("invoices.billing-1.eu");
    client.denied("POST /publish", message("invoices.billing-2.eu"));
    client.denied("POST /publish", message("orders.eu"));
    let member = client.subscribe(json!({"group": "billing", "topics": ["orders.>"]}));
    assert_eq!(client.pull(&member).len(), 1);
}

#[test]
fn mqtt_rules_do_not_reveal_the_topics_of_others() {
    let rules = "--mqtt-rules=red/#=red.devices,blue/#=blue.merger";
    let node = SecureNode::start_with(&["--mqtt-port=0", rules]);
    let admin = Client::admin(&node);
    admin.publish("red.devices");
    let grants = [grant("publish", "red.>", ">"), grant("consume", "red.>", ">")];
    let red = Client::with_grants(&node, "red", &grants);
    let reason = red.denied("GET /mqtt/retained/message?name=blue/x", Value::Null);
    assert!(!reason.contains("merger"), "{reason}");

    let headers = json!({"mqtt-retain": "1"});
    let retained =
        json!({"topic": "red.devices", "key": "blue/x", "payload": "on", "headers": headers});
    for (client, is_named) in [(&red, false), (&admin, true)] {
        let problem = client.expect(422, "POST /publish", retained.clone());
        assert_eq!(problem.to_string().contains("merger"), is_named, "{problem}");
    }
}

#[test]
fn redrive_does_not_reveal_the_headers_of_letters_that_its_caller_cannot_read() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.subscribe(json!({"id": "hidden", "topics": ["orders"]}));
    admin.publish("orders");
    dead_letter(&admin, &admin, "hidden", "_dead.orders");
    admin.expect(200, "DELETE /subscriptions/hidden", Value::Null);
    let grants = [grant("manage", "_dead.orders", "none"), grant("publish", "orders", "none")];
    let operator = Client::with_grants(&node, "operator", &grants);
    for (client, is_named) in [(&operator, false), (&admin, true)] {
        let problem = client.expect(409, "POST /topics/_dead.orders/redrive", json!({}));
        assert_eq!(problem.to_string().contains("hidden"), is_named, "{problem}");
    }
}
