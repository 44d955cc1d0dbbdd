//! Tokens and roles in a cluster: every node applies them, whichever node was told of them.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Nodes, with_secured_cluster};
use crate::time::elapsed;

/// Creates the role and the token `app`, and waits until every node accepts the token.
#[track_caller]
fn create_token(nodes: &Nodes, grants: &Value) -> String {
    let admin = nodes.client(0);
    admin.post("/auth/roles", &json!({"name": "app", "grants": grants})).expect_status(201);
    let created = admin.post("/auth/tokens", &json!({"name": "app", "roles": ["app"]}));
    let token = created.expect_status(201)["token"].as_str().expect("a token").to_owned();
    for at in nodes.all() {
        wait_for_whoami(nodes, at, &token, 200);
    }
    token
}

#[track_caller]
fn wait_for_whoami(nodes: &Nodes, at: usize, token: &str, status: u16) {
    nodes.eventually(&format!("node {at} responds to the token with {status}"), || {
        nodes.client(at).with_token(token).get("/auth/whoami").status == status
    });
}

fn message(topic: &str) -> Value {
    json!({"topic": topic, "payload": "text"})
}

#[test]
fn token_is_known_to_every_node_and_so_is_its_revocation() {
    with_secured_cluster(2, |nodes| {
        for at in nodes.all() {
            let admin = nodes.client(at);
            let created = admin.post("/auth/tokens", &json!({"name": "app"})).expect_status(201);
            let token = created["token"].as_str().expect("a token");
            wait_for_whoami(nodes, at + 1, token, 200);
            admin.delete("/auth/tokens/app").ok();
            wait_for_whoami(nodes, at + 1, token, 401);
        }
    });
}

#[test]
fn grants_hold_on_every_node_whichever_leads_the_topic() {
    with_secured_cluster(3, |nodes| {
        nodes.create_topics(["mine".to_owned(), "other".to_owned()]);
        let token = create_token(nodes, &json!([{"actions": ["publish"], "topics": ["mine"]}]));
        nodes.wait_until_balanced();
        for at in nodes.all() {
            let client = nodes.client(at).with_token(&token);
            assert_eq!(client.post("/publish", &message("mine")).ok()["offset"], at);
            client.post("/publish", &message("other")).expect_problem(403, "topic other");
            client.get("/topics/mine/messages?offset=0").expect_problem(403, "consume");
        }
        assert_eq!(nodes.client(0).read_all("other"), Vec::<Value>::new());
    });
}

#[test]
fn revocation_ends_streams_and_long_polls_on_every_node() {
    with_secured_cluster(3, |nodes| {
        nodes.client(0).post("/subscribe", &json!({"id": "s", "topics": ["quiet"]})).ok();
        let grants = json!([{"actions": ["consume"], "topics": [">"], "groups": [">"]}]);
        let token = create_token(nodes, &grants);
        let mut streams = Vec::new();
        let mut polls = Vec::new();
        for at in nodes.all() {
            let client = nodes.client(at).with_token(&token);
            streams.push(client.events("/subscriptions/s/stream"));
            for path in ["/subscriptions/s/messages?wait=30s", "/topics/quiet/messages?wait=30s"] {
                polls.push(client.begin("GET", path, &Value::Null));
            }
        }
        nodes.advance(Duration::from_secs(1));
        assert!(polls.iter().all(|poll| !poll.is_finished()), "the polls are waiting");

        let revoked_at = elapsed();
        nodes.client(0).delete("/auth/tokens/app").ok();
        for poll in polls {
            nodes.join(poll).expect("the poll ends").expect_problem(401, "");
        }
        for mut stream in streams {
            assert_eq!(stream.next_data().expect("a last event")["status"], 401);
            assert_eq!(stream.next_data(), None);
        }
        let delay = elapsed() - revoked_at;
        assert!(delay < Duration::from_secs(1), "access ended after {delay:?}");
    });
}

#[test]
fn node_that_was_down_during_a_revocation_learns_of_it() {
    with_secured_cluster(3, |nodes| {
        let token = create_token(nodes, &json!([]));
        nodes.kill(2);
        nodes.wait_until_down(&[2]);
        nodes.client(0).delete("/auth/tokens/app").ok();
        nodes.start(2);
        nodes.wait_until_ready(2);
        nodes.client(2).with_token(&token).get("/auth/whoami").expect_problem(401, "");
    });
}
