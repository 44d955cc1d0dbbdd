//! The WebSocket frames of a subscription: JSON objects, tagged by `type`.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sprawl_core::broker::request::{Delivered, TokenScope};
use sprawl_server_service::messages::settle::SettleRequest;
use tokio_tungstenite::tungstenite::protocol::Message as Frame;

use crate::api::codec::decode;
use crate::api::codec::integer::JsonInteger;
use crate::api::messages::fetch;
use crate::api::messages::publish::Published;
use crate::api::subscriptions::ack::{Acknowledge, Extend, GiveBack, Release, Settled};
use crate::message::Message;
use crate::problem::{Kind, Problem, ProblemDocument};

/// Maximum length of `ref` in bytes.
const REF_BYTES_MAX: usize = 256;

/// The frame types that a client may send, for error messages.
const KINDS: &str = "credit, ack, nack, extend, publish, release";

/// A frame from the client.
pub(super) enum ClientFrame {
    /// Allows the server to send this many more messages.
    Credit(usize),
    /// Acks, nacks, releases or extends deliveries.
    Settle(SettleRequest),
    /// Publishes a message. Holds the equivalent body of POST /publish.
    Publish(Bytes),
}

/// A decoded client frame or its decoding error, and the `ref` to echo in the response.
pub(super) struct ParsedFrame {
    pub(super) reference: Option<String>,
    pub(super) result: Result<ClientFrame, Problem>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Credit {
    messages: JsonInteger,
}

/// Decodes a client frame.
pub(super) fn parse(text: &str) -> ParsedFrame {
    let mut fields = match decode::frame_fields(text) {
        Ok(fields) => fields,
        Err(problem) => return ParsedFrame { reference: None, result: Err(problem) },
    };
    match reference(fields.remove("ref")) {
        Ok(reference) => ParsedFrame { reference, result: parse_by_type(fields) },
        Err(problem) => ParsedFrame { reference: None, result: Err(problem) },
    }
}

fn reference(value: Option<&RawValue>) -> Result<Option<String>, Problem> {
    let Some(value) = value.filter(|value| value.get() != "null") else { return Ok(None) };
    let text = decode::string(value)
        .ok_or_else(|| Problem::new(Kind::Malformed, "ref: must be a string"))?;
    if text.len() > REF_BYTES_MAX {
        let detail = format!("ref: must not be longer than {REF_BYTES_MAX} bytes");
        return Err(Problem::new(Kind::Impossible, detail));
    }
    Ok(Some(text))
}

/// Decodes a frame by its `type`. The other fields are the body of the equivalent HTTP request.
fn parse_by_type(mut fields: BTreeMap<String, &RawValue>) -> Result<ClientFrame, Problem> {
    let kind = fields.remove("type").and_then(decode::string).map(|kind| kind.to_ascii_lowercase());
    let rest = || {
        let rest = serde_json::to_vec(&fields);
        rest.map_err(|error| Problem::new(Kind::Malformed, error.to_string()))
    };
    match kind.as_deref() {
        Some("credit") => {
            let Credit { messages } = decode::parse(&rest()?)?;
            Ok(ClientFrame::Credit(usize::try_from(messages.0).unwrap_or(usize::MAX)))
        }
        Some("ack") => Ok(ClientFrame::Settle(decode::parse::<Acknowledge>(&rest()?)?.try_into()?)),
        Some("nack") => Ok(ClientFrame::Settle(decode::parse::<GiveBack>(&rest()?)?.try_into()?)),
        Some("release") => Ok(ClientFrame::Settle(decode::parse::<Release>(&rest()?)?.try_into()?)),
        Some("extend") => Ok(ClientFrame::Settle(decode::parse::<Extend>(&rest()?)?.try_into()?)),
        Some("publish") => Ok(ClientFrame::Publish(rest()?.into())),
        Some(other) => {
            let detail = format!("type: unknown frame type '{other}'; expected one of: {KINDS}");
            Err(Problem::new(Kind::Malformed, detail))
        }
        None => {
            let detail = format!("type: every frame needs a type; expected one of: {KINDS}");
            Err(Problem::new(Kind::Malformed, detail))
        }
    }
}

/// A frame from the server.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum ServerFrame<'a> {
    Message(Box<Message>),
    Acked(ResponseFrame<'a, Settled>),
    Published(ResponseFrame<'a, Published>),
    Problem(ProblemFrame<'a>),
}

/// A response, and the `ref` of its request.
#[derive(Serialize)]
struct ResponseFrame<'a, T> {
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    reference: Option<&'a str>,
    #[serde(flatten)]
    response: T,
}

/// An error response. The problem document is nested, because it has its own `type` field.
#[derive(Serialize)]
struct ProblemFrame<'a> {
    #[serde(rename = "ref", skip_serializing_if = "Option::is_none")]
    reference: Option<&'a str>,
    problem: ProblemDocument<'a>,
}

fn encode(server_frame: &ServerFrame<'_>) -> Frame {
    Frame::text(serde_json::to_string(server_frame).expect("a server frame serializes to JSON"))
}

/// Encodes a delivered message.
pub(super) fn message(delivered: &Delivered, scope: Option<TokenScope>) -> Frame {
    match Message::delivered(delivered, scope).map_err(fetch::corrupt_entry) {
        Ok(message) => encode(&ServerFrame::Message(Box::new(message))),
        Err(corrupt) => problem(None, &corrupt),
    }
}

/// Encodes the response to an ack, nack or extend.
pub(super) fn acked(reference: Option<&str>, response: Settled) -> Frame {
    encode(&ServerFrame::Acked(ResponseFrame { reference, response }))
}

/// Encodes the response to a publish.
pub(super) fn published(reference: Option<&str>, response: Published) -> Frame {
    encode(&ServerFrame::Published(ResponseFrame { reference, response }))
}

/// Encodes an error response.
pub(super) fn problem(reference: Option<&str>, problem: &Problem) -> Frame {
    encode(&ServerFrame::Problem(ProblemFrame { reference, problem: problem.document() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn parse_error(text: &str) -> String {
        match parse(text).result {
            Ok(_) => panic!("expected an error for {text}"),
            Err(problem) => serde_json::to_string(&problem.document()).expect("JSON"),
        }
    }

    #[test]
    fn parses_valid_frames() {
        let parsed = parse(r#"{"type":"credit","messages":7,"ref":"a"}"#);
        assert!(matches!(parsed.result, Ok(ClientFrame::Credit(7))));
        assert_eq!(parsed.reference.as_deref(), Some("a"));
        assert!(matches!(
            parse(r#"{"tokens":[],"type":"ack"}"#).result,
            Ok(ClientFrame::Settle(_))
        ));
        let published = parse(r#"{"type":"publish","topic":"t","payload":{ "a": [1, 2.50] }}"#);
        let Ok(ClientFrame::Publish(body)) = published.result else {
            panic!("expected a publish frame")
        };
        assert_eq!(body, r#"{"payload":{ "a": [1, 2.50] },"topic":"t"}"#.as_bytes());
    }

    #[test]
    fn invalid_frames_name_the_cause() {
        for (text, expected) in [
            ("", "not a JSON object"),
            ("[]", "not a JSON object"),
            ("{}", "every frame needs a type"),
            (r#"{"type":7}"#, "every frame needs a type"),
            (r#"{"type":"nod"}"#, "unknown frame type 'nod'"),
            (r#"{"type":"credit"}"#, "missing field `messages`"),
            (r#"{"type":"credit","messages":-1}"#, "expected form"),
            (r#"{"type":"credit","messages":1,"x":2}"#, "field 'x'"),
            (r#"{"type":"ack","tokens":7}"#, "expected form"),
            (r#"{"type":"credit","messages":1,"ref":2}"#, "ref: must be a string"),
        ] {
            let json = parse_error(text);
            assert!(json.contains(expected), "{text}: {json}");
        }
        let long = format!(r#"{{"type":"credit","messages":1,"ref":"{}"}}"#, "x".repeat(257));
        assert!(parse_error(&long).contains("longer than 256 bytes"));
    }

    #[test]
    fn problem_frame_nests_the_document() {
        let frame = problem(Some("a"), &Problem::new(Kind::Malformed, "why"));
        let json: serde_json::Value =
            serde_json::from_str(frame.to_text().expect("text")).expect("JSON");
        assert_eq!((&json["type"], &json["ref"]), (&"problem".into(), &"a".into()));
        assert_eq!(json["problem"]["type"], "urn:sprawl:problem:malformed");
    }
}
