//! A drawn request, with the reasons for which it must be refused, and its response.

use std::fmt;

use anyhow::{Result, ensure};
use bytes::Bytes;
use serde_json::{Value, json};

use super::expectation::{compare, text};
use super::times::Window;
use crate::plan::SimRng;

/// The number of characters of a body that a violation quotes.
const QUOTED_MAX: usize = 1_500;

#[derive(Clone, Default)]
pub(super) struct Request {
    /// The method and the path as the manual writes them, such as `GET /topics/{topic}`.
    pub(super) route: &'static str,
    path: String,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) headers: Vec<(String, String)>,
    /// The JSON body, or `null` if there is none.
    pub(super) fields: Value,
    /// The body, if it is not `fields` in its usual layout.
    pub(super) body: Option<Vec<u8>>,
    /// The status for each fault of the request. The manual does not say which one wins.
    pub(super) refusals: Vec<u16>,
}

#[derive(Clone)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) content_type: String,
    pub(super) body: Bytes,
    /// The body as JSON, or `null`.
    pub(super) json: Value,
    pub(super) window: Window,
    pub(super) took_ms: u64,
}

impl Request {
    /// Returns a request without options. `names` are the parameters of the path.
    pub(super) fn new(route: &'static str, names: &[&str]) -> Self {
        let mut names = names.iter().copied();
        let levels = route.split('/').skip(1).map(|level| {
            if level.starts_with('{') { names.next().expect("each has a name") } else { level }
        });
        let path = format!("/{}", Vec::from_iter(levels).join("/"));
        Self { route, path, ..Self::default() }
    }

    pub(super) fn parameter(&mut self, name: &'static str, value: impl ToString) {
        self.query.push((name, value.to_string()));
    }

    pub(super) fn header(&mut self, name: &str, value: impl ToString) {
        self.headers.push((name.to_owned(), value.to_string()));
    }

    pub(super) fn field(&mut self, name: &str, value: impl Into<Value>) {
        self.fields[name] = value.into();
    }

    pub(super) fn refuse_if(&mut self, is_faulty: bool, status: u16) {
        self.refusals.extend(is_faulty.then_some(status));
    }

    pub(super) fn method(&self) -> &'static str {
        self.route.split_once(' ').map_or(self.route, |(method, _)| method)
    }

    pub(super) fn target(&self) -> String {
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || byte == b'.' {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        let mut target = self.path.clone();
        for (at, (name, value)) in self.query.iter().enumerate() {
            let value: String = value.bytes().map(escape).collect();
            target += &format!("{}{name}={value}", if at == 0 { '?' } else { '&' });
        }
        target
    }

    pub(super) fn bytes(&self) -> Bytes {
        match (&self.body, &self.fields) {
            (Some(body), _) => body.clone().into(),
            (None, Value::Null) => Bytes::new(),
            (None, fields) => fields.to_string().into(),
        }
    }

    /// Returns a copy with a fault that every route must refuse.
    pub(super) fn spoiled(&self, rng: &mut SimRng) -> Self {
        let mut copy = self.clone();
        let has_object = self.fields.is_object();
        match rng.range(0, 4) {
            0 if has_object => copy.field("colour", 1),
            1 if has_object => copy.body = self.bytes().split_last().map(|(_, rest)| rest.into()),
            2 if has_object => {
                copy.header("Content-Encoding", "br");
                return Self { refusals: [&self.refusals[..], &[415]].concat(), ..copy };
            }
            _ => copy.parameter("colour", 1),
        }
        copy.refusals.push(400);
        // Next to `id`, a read takes every other parameter for a conflict.
        copy.refuse_if(self.query.iter().any(|(name, _)| *name == "id"), 422);
        copy
    }
}

/// Checks that a problem document is complete, and has one of these statuses.
pub(super) fn check_problem(problem: &Value, statuses: &[u16]) -> Result<()> {
    let status = problem["status"].as_u64().unwrap_or(200) as u16;
    ensure!(statuses.contains(&status), "must be refused with one of {statuses:?}");
    let kind = match status {
        400 => "malformed",
        404 => "absent",
        409 | 412 => "conflict",
        413 => "too-large",
        415 => "encoded",
        _ => "impossible",
    };
    text(problem, "title")?;
    let kind = format!("urn:sprawl:problem:{kind}");
    compare(&json!({ "type": kind, "error": text(problem, "detail")? }), problem)
}

fn quoted(body: &[u8]) -> String {
    String::from_utf8_lossy(body).chars().take(QUOTED_MAX).collect::<String>().replace('\n', " ")
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method(), self.target())?;
        for (name, value) in &self.headers {
            write!(f, " [{name}: {}]", quoted(value.as_bytes()))?;
        }
        write!(f, " {}", quoted(&self.bytes()).replace(char::is_control, "."))
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = quoted(&self.body).replace(char::is_control, ".");
        write!(f, "{} after {} ms {body}", self.status, self.took_ms)
    }
}
