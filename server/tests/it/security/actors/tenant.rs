//! A team with one token, the topics `NAME.in` and `NAME.out`, and a subscription to the first.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::Outcome;
use super::stored::Webhook;
use crate::process::{Node, eventually};
use crate::security::{ADMIN_TOKEN, SecureNode};

/// The time for which one step waits for a message.
pub(super) const STEP_WAIT: Duration = Duration::from_millis(100);
/// The time after which a response counts as missing.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The text before a message's number, by which it is found in the bytes of any protocol.
const MARKER: &str = "parcel=";

/// The servers that all tenants share.
pub(super) struct Fixture {
    pub(super) node: SecureNode,
    /// The cluster that mirrors copy from, and whose archive is restored.
    pub(super) source: (Node, tempfile::TempDir),
    pub(super) webhook: Webhook,
}

/// A change that must stop a tenant's actors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restriction {
    Revocation,
    ConsumeRate,
    PublishRate,
    Storage,
    Topics,
}

pub(super) struct Tenant<'a> {
    pub(super) fixture: &'a Fixture,
    pub(super) name: String,
    pub(super) token: String,
    role: Value,
    /// The number of messages that the actor has to carry.
    offered: usize,
    /// The number of messages that a publishing client has sent.
    sent: usize,
    /// The messages that a consuming client has received.
    pub(super) received: BTreeSet<usize>,
}

impl<'a> Tenant<'a> {
    pub(super) fn new(fixture: &'a Fixture, name: &str) -> Self {
        let topics = [format!("{name}.>"), format!("_dead.{name}.>")];
        let grant = json!({"actions": ["admin"], "topics": topics, "groups": [">"]});
        let role = json!({"name": name, "grants": [grant]});
        let token = fixture.node.token_with(role.clone());
        let tenant = Self {
            fixture,
            name: name.to_owned(),
            token,
            role,
            offered: 0,
            sent: 0,
            received: BTreeSet::new(),
        };
        let topics = [tenant.expand("NAME.in")];
        tenant.send("POST /subscribe", json!({"id": name, "topics": topics, "ack_wait": "1h"}));
        tenant
    }

    /// Replaces `NAME` with the tenant's name.
    pub(super) fn expand(&self, text: &str) -> String {
        text.replace("NAME", &self.name)
    }

    /// Sends `METHOD PATH` with the tenant's token, and checks that it succeeds.
    #[track_caller]
    pub(super) fn send(&self, request: &str, body: Value) -> Value {
        let (status, response) = self.try_send(&self.token, request, body);
        assert!(status < 300, "{request}: {response}");
        response
    }

    /// Like [`Self::send`], but returns a refusal.
    pub(super) fn attempt(&self, request: &str, body: Value) -> Outcome<Value> {
        let (status, response) = self.try_send(&self.token, request, body);
        if status < 300 { Ok(response) } else { Err(response.to_string()) }
    }

    /// Like [`Self::send`], with the admin token.
    #[track_caller]
    pub(super) fn admin(&self, request: &str, body: Value) -> Value {
        let (status, response) = self.try_send(ADMIN_TOKEN, request, body);
        assert!(status < 300, "{request}: {response}");
        response
    }

    pub(super) fn try_send(&self, token: &str, request: &str, body: Value) -> (u16, Value) {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let body = if body.is_null() { String::new() } else { self.expand(&body.to_string()) };
        let reply = self.fixture.node.request(token, method, &self.expand(path), &body);
        (reply.status, reply.json())
    }

    /// Connects to the listener of a protocol, or else to the HTTP API.
    pub(super) fn connect(&self, protocol: Option<&str>) -> TcpStream {
        let node = &self.fixture.node;
        let address = protocol.map(|name| node.listener(name).expect("the listener is on"));
        let socket = TcpStream::connect(address.unwrap_or(&node.address)).expect("it listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
        socket
    }

    pub(super) fn become_cluster_admin(&mut self) {
        self.role["cluster"] = "admin".into();
        self.lift(Restriction::Revocation);
    }

    /// Gives the actor another message to carry, and returns its number.
    pub(super) fn offer(&mut self) -> usize {
        let payload = payload(self.offered);
        let message = json!({"topic": "NAME.in", "key": "NAME/in", "payload": payload});
        self.admin("POST /publish", message);
        self.offered += 1;
        self.offered - 1
    }

    /// Passes the payloads that are yet to be sent to a publishing client.
    pub(super) fn send_each(&mut self, mut send: impl FnMut(&Self, &str) -> Outcome) -> Outcome {
        while self.sent < self.offered {
            send(self, &payload(self.sent))?;
            self.sent += 1;
        }
        Ok(())
    }

    /// Records the messages in the bytes that a client has received.
    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.received.extend(numbers_in(&String::from_utf8_lossy(bytes)));
    }

    /// Returns the messages that have reached a client or the topic `NAME.out`.
    pub(super) fn passed(&self) -> BTreeSet<usize> {
        let read = "GET /topics/NAME.out/messages?offset=0&max=1000";
        let page = self.try_send(ADMIN_TOKEN, read, Value::Null).1.to_string();
        numbers_in(&page).chain(self.received.iter().copied()).collect()
    }

    pub(super) fn has_passed_all(&self) -> bool {
        self.passed().into_iter().eq(0..self.offered)
    }

    /// Removes all grants, or sets a quota and uses it up for hours.
    pub(super) fn restrict(&self, restriction: Restriction) {
        let limit = match restriction {
            Restriction::Revocation => {
                self.admin("PUT /auth/roles/NAME", json!({"grants": [], "cluster": "none"}));
                return;
            }
            Restriction::ConsumeRate => "consume_bytes_per_second",
            Restriction::PublishRate => "publish_bytes_per_second",
            Restriction::Storage => "max_stored_bytes",
            Restriction::Topics => "max_topics",
        };
        let ballast = json!({"topic": "NAME.ballast", "payload": "x".repeat(20_000)});
        self.send("POST /publish", ballast.clone());
        let quota =
            json!({"name": "NAME", "principal": "token:NAME", "topics": ["NAME.>"], limit: 1});
        self.admin("POST /quotas", quota);
        if restriction == Restriction::Topics {
            return;
        }
        if restriction == Restriction::ConsumeRate {
            // A refusal would mean that the actor has used the budget up itself.
            self.try_send(&self.token, "GET /topics/NAME.ballast/messages?offset=0", Value::Null);
            return;
        }
        eventually("the quota is used up", || {
            std::thread::park_timeout(STEP_WAIT);
            (self.try_send(&self.token, "POST /publish", ballast.clone()).0 == 429).then_some(())
        });
    }

    pub(super) fn lift(&self, restriction: Restriction) {
        match restriction == Restriction::Revocation {
            true => self.admin("PUT /auth/roles/NAME", self.role.clone()),
            false => self.admin("DELETE /quotas/NAME", Value::Null),
        };
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.admin("GET /quotas/NAME", Value::Null)["usage"]["throttled"].as_u64() > Some(0)
    }
}

/// Waits a moment for bytes or for the end of a connection, and returns whether either came.
pub(super) fn is_readable(socket: &TcpStream) -> bool {
    socket.set_read_timeout(Some(STEP_WAIT)).expect("the timeout is not zero");
    let error = socket.peek(&mut [0]).err().map(|error| error.kind());
    socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    !matches!(error, Some(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted))
}

fn payload(number: usize) -> String {
    json!({"label": format!("{MARKER}{number};")}).to_string()
}

fn numbers_in(text: &str) -> impl Iterator<Item = usize> {
    text.split(MARKER).skip(1).filter_map(|rest| rest.split_once(';')?.0.parse().ok())
}
