//! API tokens and roles.

use serde_json::json;

use super::{ADMIN_TOKEN, SecureNode, expect, whoami};
use crate::bad_input::assert_problem;
use crate::nodes::Nodes;
use crate::process::eventually;
use crate::security::pki::Authority;
use crate::security::request_as;

#[test]
fn token_works_until_it_expires_or_is_revoked() {
    let node = SecureNode::start();
    let definition = r#"{"name":"app","roles":["monitor"],"expires_in":"1h"}"#;
    let reply = node.admin("POST", "/auth/tokens", definition);
    assert_eq!(reply.header("cache-control"), Some("no-store"));
    let created = expect(201, reply);
    let token = created["token"].as_str().expect("a token");
    let (public, secret) = token.rsplit_once('_').expect("a secret");
    expect(409, node.admin("POST", "/auth/tokens", definition));
    let me = expect(200, whoami(&node, token));
    assert_eq!((&me["roles"], &me["expires_at"]), (&json!(["monitor"]), &created["expires_at"]));
    expect(401, whoami(&node, &format!("{public}_{}", "0".repeat(secret.len()))));
    expect(401, whoami(&node, &format!("{public}_")));
    expect(403, node.request(token, "PATCH", "/auth/tokens/app", r#"{"roles":["admin"]}"#));
    expect(409, node.request(token, "POST", "/auth/logout", ""));
    let listed = expect(200, node.admin("GET", "/auth/tokens", ""));
    assert_eq!(listed["tokens"][0]["id"], created["id"]);
    assert!(!listed.to_string().contains(secret), "{listed}");

    let patch = |body| expect(200, node.admin("PATCH", "/auth/tokens/app", body));
    assert_eq!(patch(r#"{"roles":[]}"#)["expires_at"], created["expires_at"]);
    assert_eq!(expect(200, whoami(&node, token))["cluster"], "none");
    assert_eq!(patch(r#"{"expires_in":0}"#)["expired"], true);
    assert_problem(&whoami(&node, token), 401, "has expired", "an expired token");
    assert!(patch(r#"{"expires_at":null}"#)["expires_at"].is_null());
    expect(200, whoami(&node, token));

    let path = format!("/auth/tokens/{}", created["id"].as_str().expect("an id"));
    expect(200, node.admin("DELETE", &path, ""));
    expect(201, node.admin("POST", "/auth/tokens", definition));
    assert_problem(&whoami(&node, token), 401, "revoked", "the name's earlier token");
}

#[test]
fn role_can_be_replaced_and_does_not_return_after_its_deletion() {
    let node = SecureNode::start();
    let grants = json!([{"actions": ["publish"], "topics": ["a.{principal}.>"], "groups": []}]);
    let token = node.token_with(json!({"name": "r", "grants": grants}));
    assert_eq!(expect(200, whoami(&node, &token))["grants"], grants);
    let mut role = expect(200, node.admin("GET", "/auth/roles/r", ""));
    role["cluster"] = "monitor".into();
    let updated = expect(200, node.admin("PUT", "/auth/roles/r", &role.to_string()));
    assert_ne!(updated["version"], role["version"]);
    role["version"] = updated["version"].clone();
    assert_eq!(updated, role);
    assert_eq!(expect(200, node.admin("PUT", "/auth/roles/r", "{}")), role);
    assert_eq!(expect(200, whoami(&node, &token))["cluster"], "monitor");
    expect(200, node.admin("DELETE", "/auth/roles/r", ""));
    expect(404, node.admin("PUT", "/auth/roles/r", &role.to_string()));
    expect(201, node.admin("POST", "/auth/roles", &role.to_string()));
    assert_eq!(expect(200, whoami(&node, &token))["roles"], json!([]));
    expect(409, node.admin("PUT", "/auth/roles/admin", "{}"));
    expect(409, node.admin("DELETE", "/auth/roles/monitor", ""));
    assert_eq!(expect(200, node.admin("GET", "/auth/roles", ""))["count"], 3);
}

#[test]
fn edit_with_an_old_version_does_not_restore_a_removed_role() {
    let node = SecureNode::start();
    let user = json!({"name": "ann", "password": "a long password", "roles": ["admin"]});
    let token = json!({"name": "ann", "roles": ["admin"]});
    for (collection, definition) in [("/auth/users", user), ("/auth/tokens", token)] {
        let path = format!("{collection}/ann");
        let edit = |read: &serde_json::Value| {
            let body = json!({"roles": ["admin", "monitor"], "version": read["version"]});
            node.admin("PATCH", &path, &body.to_string())
        };
        let before = expect(201, node.admin("POST", collection, &definition.to_string()));
        let demoted = expect(200, node.admin("PATCH", &path, r#"{"roles":[]}"#));
        assert_problem(&edit(&before), 409, "has changed since it was read", &path);
        assert_eq!(expect(200, node.admin("GET", &path, "")), demoted);
        expect(200, edit(&demoted));
    }
}

#[test]
fn wrong_tokens_are_throttled_and_valid_ones_are_not() {
    let node = SecureNode::start();
    let token = node.token_with(json!({}));
    (0..150).for_each(|_| drop(expect(401, whoami(&node, "stale"))));
    let mut replies = (0..5_000).map(|number| whoami(&node, &format!("wrong-{number}")));
    let throttled = replies.find(|reply| reply.status != 401).expect("the limit is reached");
    assert_problem(&throttled, 429, "too many failed", "a wrong token");
    assert_eq!(throttled.header("retry-after"), Some("1"));
    expect(401, whoami(&node, "stale"));
    expect(200, whoami(&node, &token));
    let metrics = String::from_utf8(node.admin("GET", "/metrics", "").body).expect("text");
    for line in [
        "sprawl_authentication_throttled_total{method=\"token\"} 1\n",
        "sprawl_credentials{kind=\"api_token\"} 1\n",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
}

mod multi_node {
    use super::*;

    #[test]
    fn token_is_known_to_every_node_and_so_is_its_revocation() {
        let mut nodes = Nodes::new(2);
        let authority = Authority::new(nodes.folder.path(), "ca");
        let peer = authority.issue("peer");
        let seeds = nodes.seeds.clone();
        let flags = [
            ["--seeds", &seeds],
            ["--admin-token", ADMIN_TOKEN],
            ["--cluster-key", "a-cluster-key-for-the-tests-of-tokens"],
            ["--peer-tls-cert", &peer.cert],
            ["--peer-tls-key", &peer.key],
            ["--peer-tls-ca", &authority.ca],
        ];
        nodes.start_together(&[0, 1], flags.as_flattened());
        (0..2).for_each(|at| nodes.node(at).wait_until_ready());
        for (one, other) in [(0, 1), (1, 0)] {
            let one = &nodes.node(one).address;
            let other = &nodes.node(other).address;
            let created = eventually("a token is created", || {
                request_as(one, ADMIN_TOKEN, "DELETE", "/auth/tokens/app", "");
                let reply =
                    request_as(one, ADMIN_TOKEN, "POST", "/auth/tokens", r#"{"name":"app"}"#);
                (reply.status == 201).then(|| reply.json())
            });
            let token = created["token"].as_str().expect("a token");
            let status = || request_as(other, token, "GET", "/auth/whoami", "").status;
            eventually("the other node accepts it", || (status() == 200).then_some(()));
            expect(200, request_as(one, ADMIN_TOKEN, "DELETE", "/auth/tokens/app", ""));
            eventually("the other node rejects it", || (status() == 401).then_some(()));
        }
    }
}
