//! Test harness for a node that requires authentication.

use std::ops::Deref;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};

use crate::http::{Connection, Reply};
use crate::process::Node;

/// The admin token of every [`SecureNode`].
pub(crate) const ADMIN_TOKEN: &str = "admin-token-of-the-tests";

/// A node with `--admin-token`, in its own directory.
pub(crate) struct SecureNode {
    pub(crate) node: Node,
    /// Declared after `node`, so that it is removed after the node has stopped.
    pub(crate) folder: tempfile::TempDir,
}

impl Deref for SecureNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl SecureNode {
    #[track_caller]
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    #[track_caller]
    pub(crate) fn start_with(flags: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().expect("create temp dir"), flags)
    }

    /// Starts a node whose data directory is `data` in `folder`.
    #[track_caller]
    pub(crate) fn start_in(folder: tempfile::TempDir, flags: &[&str]) -> Self {
        let flags = [&["--admin-token", ADMIN_TOKEN], flags].concat();
        Self { node: Node::start_with(&folder.path().join("data"), &flags), folder }
    }

    /// Sends a request with a bearer token.
    #[track_caller]
    pub(crate) fn request(&self, token: &str, method: &str, path: &str, body: &str) -> Reply {
        request_as(&self.address, token, method, path, body)
    }

    /// Sends a request with the admin token.
    #[track_caller]
    pub(crate) fn admin(&self, method: &str, path: &str, body: &str) -> Reply {
        self.request(ADMIN_TOKEN, method, path, body)
    }

    /// Creates a role, and returns a new token that has it. Both get the role's `name`, which is
    /// generated if it is omitted.
    #[track_caller]
    pub(crate) fn token_with(&self, mut role: Value) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if role["name"].is_null() {
            role["name"] = format!("client-{}", NEXT.fetch_add(1, Ordering::Relaxed)).into();
        }
        let reply = self.admin("POST", "/auth/roles", &role.to_string());
        assert_eq!(reply.status, 201, "{}", reply.json());
        let token = json!({"name": role["name"], "roles": [role["name"]]});
        let reply = self.admin("POST", "/auth/tokens", &token.to_string());
        assert_eq!(reply.status, 201, "{}", reply.json());
        reply.json()["token"].as_str().expect("a token").to_owned()
    }
}

/// Sends one request with a bearer token, on a new connection.
#[track_caller]
pub(crate) fn request_as(at: &str, token: &str, method: &str, path: &str, body: &str) -> Reply {
    request_with(at, &format!("authorization: Bearer {token}\r\n"), method, path, body)
}

/// Sends one request on a new connection. Each line of `headers` ends in CRLF.
#[track_caller]
pub(crate) fn request_with(at: &str, headers: &str, method: &str, path: &str, body: &str) -> Reply {
    let sent = Connection::open(at)
        .and_then(|mut open| open.send_with(headers, method, path, body.as_bytes()));
    sent.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}
