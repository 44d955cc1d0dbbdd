//! Opens the fixtures with schemas, jobs, connectors and mirrors, and replays their requests.

use serde::Deserialize;
use serde_json::Value;

use super::stored::Fixture;
use super::{fixtures, lock_fixture_ports};
use crate::http::request;
use crate::process::eventually;
use crate::security::request_as;

/// A request, and the part of its response that must not change.
#[derive(Deserialize)]
struct Exchange {
    method: String,
    path: String,
    token: Option<String>,
    body: Option<Value>,
    status: u16,
    response: Option<Value>,
}

/// Whether `actual` equals `expected`, except that its objects may have more fields.
fn includes(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => (expected.iter())
            .all(|(name, field)| actual.get(name).is_some_and(|own| includes(own, field))),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(own, item)| includes(own, item))
        }
        _ => actual == expected,
    }
}

/// Repeats a read until it has the recorded response, because jobs write in the background.
fn replay(address: &str, exchange: &Exchange) {
    let Exchange { method, path, status, response, .. } = exchange;
    let body = exchange.body.as_ref().map(Value::to_string).unwrap_or_default();
    eventually(&format!("{method} {path} returns {status} {response:?}"), || {
        let reply = match &exchange.token {
            Some(token) => request_as(address, token, method, path, &body),
            None => request(address, method, path, &body),
        };
        let is_expected = reply.status == *status
            && response.as_ref().is_none_or(|response| includes(&reply.json(), response));
        let may_repeat = method == "GET" || reply.status == 503;
        assert!(is_expected || may_repeat, "{method} {path}: {} {}", reply.status, reply.json());
        is_expected.then_some(())
    });
}

/// Replays a recorded list of exchanges, in order.
pub(super) fn replay_all(address: &str, recorded: &Value) {
    let exchanges = Vec::<Exchange>::deserialize(recorded).expect("a valid recording");
    assert!(!exchanges.is_empty());
    for exchange in &exchanges {
        replay(address, exchange);
    }
}

#[test]
fn catalog_and_task_state_reopen_and_jobs_continue() {
    let _ports = lock_fixture_ports();
    for path in fixtures("catalog-") {
        let fixture = Fixture::unpack(&path);
        let node = fixture.launch("node-1", "7101");
        node.wait_until_ready();
        replay_all(&node.address, &fixture.recording["exchanges"]);
    }
}
