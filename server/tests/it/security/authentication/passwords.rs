//! Users, their passwords and their sessions.

use serde_json::json;

use super::{ADMIN_TOKEN, SecureNode, basic, expect, request_with, whoami};
use crate::bad_input::assert_problem;
use crate::http::{Reply, request};
use crate::process::{command, eventually, run};

const PASSWORD: &str = "first:pässword";
const NEW_PASSWORD: &str = "second-password";

#[track_caller]
fn create_user(node: &SecureNode, name: &str) {
    let user = json!({"name": name, "password": PASSWORD, "roles": ["monitor"]});
    expect(201, node.admin("POST", "/auth/users", &user.to_string()));
}

#[track_caller]
fn login(node: &SecureNode, user: &str, password: &str) -> Reply {
    let body = json!({"username": user, "password": password});
    request(&node.address, "POST", "/auth/login", &body.to_string())
}

#[track_caller]
fn session(node: &SecureNode, user: &str, password: &str) -> String {
    expect(200, login(node, user, password))["token"].as_str().expect("a token").to_owned()
}

#[track_caller]
fn whoami_basic(node: &SecureNode, user: &str, password: &str) -> Reply {
    request_with(&node.address, &basic(user, password), "GET", "/auth/whoami", "")
}

#[test]
fn session_ends_with_a_logout_a_new_password_or_its_user() {
    let node = SecureNode::start();
    create_user(&node, "alice");
    let first = session(&node, "alice", PASSWORD);
    let second = session(&node, "alice", PASSWORD);
    assert_eq!(expect(200, whoami(&node, &first))["roles"], json!(["monitor"]));
    expect(204, node.request(&first, "POST", "/auth/logout", ""));
    expect(401, whoami(&node, &first));
    assert_eq!(expect(200, whoami_basic(&node, "alice", PASSWORD))["principal"], "user:alice");

    let change = |body: serde_json::Value| {
        node.request(&second, "PATCH", "/auth/users/alice", &body.to_string())
    };
    expect(403, change(json!({"password": NEW_PASSWORD})));
    expect(403, change(json!({"password": NEW_PASSWORD, "current_password": "not-this-one"})));
    eventually("the wrong password is in the audit log", || {
        let found = node.admin("GET", "/audit?action=authenticate&principal=user:alice", "").json();
        found["events"].as_array()?.iter().any(|one| one["resource"] == "password").then_some(())
    });
    let mut valid = json!({"password": NEW_PASSWORD, "current_password": PASSWORD});
    create_user(&node, "bob");
    expect(403, node.request(&second, "PATCH", "/auth/users/bob", &valid.to_string()));
    valid["roles"] = json!(["admin"]);
    expect(403, change(valid.clone()));
    valid["roles"].take();
    expect(200, change(valid));
    expect(401, whoami(&node, &second));
    expect(401, whoami_basic(&node, "alice", PASSWORD));

    let third = session(&node, "alice", NEW_PASSWORD);
    expect(200, node.admin("DELETE", "/auth/users/alice", ""));
    create_user(&node, "alice");
    expect(401, whoami(&node, &third));
    expect(401, whoami_basic(&node, "alice", NEW_PASSWORD));
}

#[test]
fn session_expires_and_is_purged_by_a_later_login() {
    let node = SecureNode::start_with(&["--session-ttl", "1s"]);
    create_user(&node, "alice");
    let token = session(&node, "alice", PASSWORD);
    eventually("the session expires", || (whoami(&node, &token).status == 401).then_some(()));
    session(&node, "alice", PASSWORD);
    assert_eq!(expect(200, node.admin("GET", "/auth/tokens", ""))["count"], 1);
}

#[test]
fn wrong_passwords_throttle_only_their_user_and_reveal_nothing() {
    let node = SecureNode::start();
    create_user(&node, "alice");
    create_user(&node, "bob");
    let token = session(&node, "alice", PASSWORD);
    let unknown = expect(401, login(&node, "nobody", PASSWORD));
    assert_eq!(expect(401, login(&node, "alice", "not-this-one")), unknown);
    // An attempt may become available between two requests, so the right password is retried too.
    let throttled = eventually("the right password is throttled", || {
        assert_ne!(whoami_basic(&node, "ALICE", "not-this-one").status, 200);
        Some(whoami_basic(&node, "alice", PASSWORD)).filter(|reply| reply.status != 200)
    });
    assert_problem(&throttled, 429, "too many failed", "a cached password");
    let wait = throttled.header("retry-after").and_then(|seconds| seconds.parse::<u32>().ok());
    assert!(wait.is_some_and(|seconds| (1..=11).contains(&seconds)), "{wait:?}");
    expect(200, whoami(&node, &token));
    // More requests than the limit on failures start before the password is cached.
    std::thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| expect(200, whoami_basic(&node, "bob", PASSWORD)));
        }
    });
}

#[test]
fn secrets_are_neither_stored_nor_logged() {
    let node = SecureNode::start_with(&["--log-level", "trace"]);
    create_user(&node, "canary-user");
    let tokens = [node.token_with(json!({})), session(&node, "canary-user", PASSWORD)];
    tokens.iter().for_each(|token| drop(expect(200, whoami(&node, token))));
    expect(200, whoami_basic(&node, "canary-user", PASSWORD));
    expect(401, login(&node, PASSWORD, "typed into the wrong field"));
    let is_written = |text: &str| {
        run(command("grep").args(["-rqaF", text]).arg(node.folder.path())).status.success()
    };
    assert!(is_written("canary-user"), "the search finds stored text");
    let secrets = tokens.iter().filter_map(|token| token.rsplit('_').next());
    for secret in secrets.chain([PASSWORD, ADMIN_TOKEN]) {
        assert!(!is_written(secret), "{secret}");
    }
}
