//! OpenID Connect and LDAP, against npm's `oidc-provider` and OpenLDAP's `slapd`.

use serde_json::{Value, json};
use sprawl_core::cluster::access::ClientIdentity;
use sprawl_server::config::security::ExternalIdentityConfig;
use sprawl_server::config::{self, CliAction, Config};
use sprawl_server_service::auth::external::VerifyError;

use super::secure_node::{ADMIN_TOKEN, SecureNode};

mod active_directory;
mod issuers;
mod ldap;
mod oidc;
mod options;

type Verified = Result<ClientIdentity, VerifyError>;

/// Parses flags as a node does, without starting anything.
fn parse(flags: &[&str]) -> Result<Config, String> {
    match config::read(flags.iter().map(|flag| (*flag).to_owned()).collect(), &|_| None) {
        Ok(CliAction::Start(config, _)) => Ok(*config),
        Ok(CliAction::Check(_, text) | CliAction::Print(text)) => Err(text),
        Err(error) => Err(error.to_string()),
    }
}

fn with_admin_token<'a>(flags: &[&'a str]) -> Vec<&'a str> {
    [&["--admin-token", ADMIN_TOKEN], flags].concat()
}

#[track_caller]
fn settings(flags: &[&str]) -> ExternalIdentityConfig {
    parse(&with_admin_token(flags)).expect("valid flags").security.external
}

#[track_caller]
fn assert_rejected(result: &Verified, reason: &str) {
    let is_expected = matches!(result, Err(VerifyError::Rejected(why)) if why.contains(reason));
    assert!(is_expected, "expected a rejection with {reason:?}: {result:?}");
}

#[track_caller]
fn assert_unavailable(result: &Verified) {
    assert!(matches!(result, Err(VerifyError::Unavailable(_))), "{result:?}");
}

/// Creates the topics `orders` and `payments`, and the role `writer`, which lets `member` publish
/// to the first.
fn create_writer_role(node: &SecureNode, member: &str) {
    let grants = json!([{"actions": ["publish"], "topics": ["orders"]}]);
    let role = json!({"name": "writer", "grants": grants, "members": [member]}).to_string();
    let reply = node.admin("POST", "/auth/roles", &role);
    assert_eq!(reply.status, 201, "{}", reply.json());
    assert_eq!(publish_to_both(node, ADMIN_TOKEN), [200, 200]);
}

/// Returns the statuses of a publish to `orders` and of one to `payments`.
fn publish_to_both(node: &SecureNode, token: &str) -> [u16; 2] {
    ["orders", "payments"].map(|topic| {
        let message = json!({"topic": topic, "payload": "p"}).to_string();
        node.request(token, "POST", "/publish", &message).status
    })
}

/// Returns the node's health finding about a provider.
fn finding(node: &SecureNode, provider: &str) -> Option<Value> {
    let health = node.admin("GET", "/health", "").json();
    let findings = health["findings"].as_array().cloned().unwrap_or_default();
    findings.into_iter().find(|finding| finding["subject"] == provider)
}

#[track_caller]
fn assert_metric(node: &SecureNode, sample: &str) {
    let metrics = node.admin("GET", "/metrics", "").body;
    let metrics = String::from_utf8_lossy(&metrics);
    assert!(metrics.lines().any(|line| line == sample), "{sample} is not in {metrics}");
}
