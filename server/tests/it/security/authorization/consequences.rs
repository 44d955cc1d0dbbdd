//! The reports of deletions and of allowed actions.

use serde_json::{Value, json};

use super::{Client, grant, text};
use crate::security::SecureNode;

#[test]
fn report_names_only_what_the_caller_may_see_and_says_that_there_is_more() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.subscribe(json!({"id": "hidden-s", "topics": ["shown"]}));
    admin.subscribe(json!({"id": "own", "topics": ["shown"]}));
    admin.expect(200, "POST /registry/subjects/shown-value/versions", json!({"schema": "\"int\""}));
    let settings = json!({"dead_letter_topic": "shown", "schema": {"subject": "shown-value"}});
    admin.expect(200, "PUT /topics/hidden", settings);
    let sql = "CREATE STREAM hidden_job AS SELECT 1 AS one FROM shown";
    admin.expect(201, "POST /sql", json!({"sql": sql}));
    let group = json!({"id": "own-group", "topics": ["shown", "hidden"]});
    admin.expect(201, "POST /consumer-groups", group);
    let client = Client::with_grants(&node, "app", &[grant("manage", "shown", "own own-group")]);
    for path in [
        "/topics/shown/consequences",
        "/registry/subjects/shown-value/consequences",
        "/consumer-groups/own-group/consequences?topics=shown",
    ] {
        let report = client.get(path);
        assert!(!report.to_string().contains("hidden"), "{report}");
        assert!(report["incomplete"].to_string().contains("you may not see"), "{report}");
        let whole = admin.get(path);
        assert!(whole.to_string().contains("hidden"), "{whole}");
        assert_eq!(whole["incomplete"], json!([]));
    }
    assert_eq!(client.get("/topics/shown/consequences")["consequences"][0]["name"], "own");
}

#[test]
fn allowed_actions_follow_the_grants_and_count_no_denial() {
    let node = SecureNode::start();
    let grants = [grant("publish", "in.>", ""), grant("consume", "out", "own")];
    let client = Client::with_grants(&node, "app", &grants);
    for (query, expected) in [
        ("", json!(["publish", "consume"])),
        ("?topic=in.a", json!(["publish"])),
        ("?topic=other", json!([])),
        ("?group=own", json!(["consume"])),
        ("?topic=in.a&group=own", json!([])),
    ] {
        assert_eq!(client.get(&format!("/auth/actions{query}"))["actions"], expected, "{query}");
    }
    assert_eq!(Client::admin(&node).counter("sprawl_permission_denials"), 0);
}

#[test]
fn report_of_a_token_user_or_role_has_the_actors_that_need_it() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    admin.publish("in");
    let token = Client::with_grants(&node, "app", &[grant("admin", "> _dead.>", ">")]);
    let user = json!({"name": "app", "password": "a long password", "roles": ["admin"]});
    admin.expect(201, "POST /auth/users", user.clone());
    let login = json!({"username": "app", "password": "a long password"});
    let session = admin.expect(200, "POST /auth/login", login);
    let session = Client { node: &node, token: text(&session["token"]) };
    for (client, job) in [(&token, "of_token"), (&session, "of_user")] {
        let sql = format!("CREATE STREAM {job} AS SELECT 1 AS one FROM \"in\"");
        client.expect(201, "POST /sql", json!({"sql": sql}));
    }
    let names = |path: &str| -> Vec<String> {
        let report = admin.get(&format!("/auth/{path}/consequences"));
        report["consequences"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|it| text(&it["name"]))
            .collect()
    };
    assert_eq!(names("tokens/app"), ["of_token"]);
    assert_eq!(names("users/app"), ["of_user"]);
    // The token has the role `app`. The user has another.
    assert_eq!(names("roles/app"), ["app", "of_token"]);

    // A later user of the same name has inherited nothing.
    admin.expect(200, "DELETE /auth/users/app", Value::Null);
    admin.expect(201, "POST /auth/users", user);
    assert!(names("users/app").is_empty());
}
