//! Tokens and roles in a cluster: every node applies them, whichever node was told of them.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Nodes, with_secured_cluster};
use crate::time::elapsed;

/// Creates the role and the token `app`, and waits until every node accepts the token.
#[track_caller]
fn create_token(nodes: &Nodes, grants: &Value) -> String {
    create_named_token(nodes, "app", grants)
}

#[track_caller]
fn create_named_token(nodes: &Nodes, name: &str, grants: &Value) -> String {
    let admin = nodes.client(0);
    admin.post("/auth/roles", &json!({"name": name, "grants": grants})).expect_status(201);
    let created = admin.post("/auth/tokens", &json!({"name": name, "roles": [name]}));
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

fn on_topic(action: &str, topic: &str) -> Value {
    json!({"actions": [action], "topics": [topic]})
}

fn on_group(action: &str, id: &str) -> Value {
    json!({"actions": [action], "topics": [], "groups": [id]})
}

/// Checks that a request is denied without any one of the `needed` grants, and succeeds with all.
/// Each caller also has the `spare` grants, which must not stand in for a needed one. Returns the
/// successful response. `case` makes the callers' names unique.
#[track_caller]
fn expect_needs(
    nodes: &Nodes,
    case: &str,
    method: &str,
    path: &str,
    body: &Value,
    needed: &[Value],
    spare: &[Value],
) -> Value {
    let send = |name: &str, grants: &[Value]| {
        let token = create_named_token(nodes, name, &Value::Array([grants, spare].concat()));
        nodes.client(0).with_token(&token).request(method, path, body)
    };
    for at in 0..needed.len() {
        let mut grants = needed.to_vec();
        let missing = grants.remove(at);
        let reply = send(&format!("{case}-{at}"), &grants);
        assert_eq!(reply.status, 403, "{case}, without {missing}: {reply}");
    }
    let reply = send(case, needed);
    assert!((200..300).contains(&reply.status), "{case}: {reply}");
    reply.json()
}

/// Creates a topic and a subscription with this name, and has one message dead-lettered.
#[track_caller]
fn create_dead_letter(nodes: &Nodes, name: &str) {
    let admin = nodes.client(0);
    admin.post("/subscribe", &json!({"id": name, "topics": [name]})).ok();
    admin.post("/publish", &message(name)).ok();
    let pulled = admin.get(&format!("/subscriptions/{name}/messages?wait=5s")).messages();
    let rejection = json!({"tokens": [pulled[0]["ack_token"]], "dead_letter": true});
    admin.post(&format!("/subscriptions/{name}/nack"), &rejection).ok();
    nodes.eventually("a dead letter", || {
        admin.get(&format!("/topics/_dead.{name}")).json()["message_count"] == 1
    });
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

#[test]
fn redrive_needs_grants_on_the_dead_letters_and_on_their_origin() {
    with_secured_cluster(1, |nodes| {
        for (kind, body) in [("oldest", json!({})), ("chosen", json!({"offsets": [0]}))] {
            // A caller that can read the letter may learn its origin, and so is checked separately.
            for action in ["consume", "publish"] {
                let origin = format!("{kind}-{action}");
                let dead = format!("_dead.{origin}");
                create_dead_letter(nodes, &origin);
                let path = format!("/topics/{dead}/redrive");
                let needed = [on_topic("manage", &dead), on_topic("publish", &origin)];
                let spare = [on_topic(action, &dead), on_topic("manage", &origin)];
                let done = expect_needs(nodes, &origin, "POST", &path, &body, &needed, &spare);
                assert_eq!(done["redriven"], 1, "a denied redrive must leave the letter");
                assert_eq!(nodes.client(0).read_all(&origin).len(), 2);
            }
        }
    });
}

#[test]
fn dead_letter_topic_needs_grants_on_the_source_and_on_the_target() {
    with_secured_cluster(1, |nodes| {
        nodes.create_topics(["source".to_owned(), "existing".to_owned()]);
        for target in ["existing", "missing"] {
            let body = json!({"dead_letter_topic": target});
            let mut needed = vec![
                on_topic("manage", "source"),
                on_topic("consume", "source"),
                on_topic("publish", target),
            ];
            if target == "missing" {
                needed.push(on_topic("manage", target));
            }
            let spare = [on_topic("publish", "source"), on_topic("consume", target)];
            expect_needs(nodes, target, "PATCH", "/topics/source", &body, &needed, &spare);
        }
    });
}

#[test]
fn consumer_needs_grants_on_its_id_and_on_each_of_its_topics() {
    with_secured_cluster(1, |nodes| {
        nodes.create_topics(["existing".to_owned()]);
        for (id, path, field) in [
            ("subscribed", "/subscribe", "id"),
            ("joined", "/subscribe", "group"),
            ("created", "/consumer-groups", "id"),
        ] {
            let missing = format!("missing-{id}");
            let body = json!({field: id, "topics": ["existing", missing]});
            let needed = [
                on_group("consume", id),
                on_topic("consume", "existing"),
                on_topic("consume", &missing),
                on_topic("manage", &missing),
            ];
            let spare = [on_topic("manage", "existing")];
            expect_needs(nodes, id, "POST", path, &body, &needed, &spare);
        }

        // This request names no topic, so the subscription's own ones decide.
        let path = "/subscriptions/subscribed/messages?wait=0s";
        let needed = [
            on_group("consume", "subscribed"),
            on_topic("consume", "existing"),
            on_topic("consume", "missing-subscribed"),
        ];
        expect_needs(nodes, "pulled", "GET", path, &Value::Null, &needed, &[]);
    });
}
