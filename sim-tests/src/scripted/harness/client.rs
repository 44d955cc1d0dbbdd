//! HTTP clients: a blocking one for the test itself, and an asynchronous one for its tasks.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::HeaderMap;
use hyper::body::Incoming;
use serde_json::Value;

use super::simulation::{Simulation, TIMEOUT, Task};
use crate::client::HttpClient;

/// A blocking client of one node. Each request uses a new connection.
#[derive(Clone)]
pub(crate) struct Client {
    simulation: Rc<Simulation>,
    address: SocketAddr,
    headers: Vec<(String, String)>,
}

impl Client {
    pub(super) fn new(simulation: Rc<Simulation>, address: SocketAddr) -> Self {
        Self { simulation, address, headers: Vec::new() }
    }

    /// Makes the client send a header with each request, in place of any earlier value.
    pub(crate) fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(other, _)| other != name);
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Makes the client send a bearer token.
    pub(crate) fn with_token(self, token: &str) -> Self {
        self.with_header("authorization", &format!("Bearer {token}"))
    }

    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Reply {
        self.request("GET", path, &Value::Null)
    }

    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: &Value) -> Reply {
        self.request("POST", path, body)
    }

    #[track_caller]
    pub(crate) fn put(&self, path: &str, body: &Value) -> Reply {
        self.request("PUT", path, body)
    }

    #[track_caller]
    pub(crate) fn delete(&self, path: &str) -> Reply {
        self.request("DELETE", path, &Value::Null)
    }

    /// Sends a request, and panics if there is no response. A null `body` stands for none.
    #[track_caller]
    pub(crate) fn request(&self, method: &str, path: &str, body: &Value) -> Reply {
        match self.simulation.join(self.begin(method, path, body)) {
            Some(reply) => reply,
            None => panic!("{method} {path}: no response from {}", self.address),
        }
    }

    /// Sends a request in the background. The task returns `None` if there is no response.
    pub(crate) fn begin(&self, method: &str, path: &str, body: &Value) -> Task<Option<Reply>> {
        let mut connection = self.connection();
        let method = method.to_owned();
        let path = path.to_owned();
        let body = body.clone();
        self.simulation.spawn(async move { connection.send(&method, &path, &body).await })
    }

    /// Returns a connection to the same node with the same headers, for use in a task.
    pub(crate) fn connection(&self) -> Connection {
        Connection::new(self.address, self.headers.clone(), TIMEOUT)
    }

    /// Reads all messages of a topic's first partition, in order, page by page.
    #[track_caller]
    pub(crate) fn read_all(&self, topic: &str) -> Vec<Value> {
        let mut all = Vec::new();
        let mut next = 0;
        loop {
            let reply = self.get(&format!("/topics/{topic}/messages?offset={next}&max=1000"));
            all.extend(reply.messages());
            let page = reply.ok();
            next = page["next_offset"].as_u64().expect("next_offset");
            if next >= page["end_offset"].as_u64().expect("end_offset") {
                return all;
            }
        }
    }

    /// Returns the samples of a metric, each as its labels and its value.
    #[track_caller]
    pub(crate) fn samples(&self, metric: &str) -> Vec<(String, f64)> {
        let reply = self.get("/metrics");
        assert_eq!(reply.status, 200, "{reply}");
        let mut samples = Vec::new();
        for line in String::from_utf8_lossy(&reply.body).lines() {
            let Some(rest) = line.strip_prefix(metric) else { continue };
            if rest.starts_with(['{', ' ']) {
                let (labels, value) = rest.rsplit_once(' ').expect("a sample has a value");
                let labels = labels.trim_matches(['{', '}']).to_owned();
                samples.push((labels, value.parse().expect("a number")));
            }
        }
        samples
    }

    /// Opens a stream of server-sent events.
    #[track_caller]
    pub(crate) fn events(&self, path: &str) -> EventStream {
        let mut connection = self.connection();
        let path = path.to_owned();
        let task = self.simulation.spawn(async move {
            let response = connection.http.send("GET", &path, &connection.headers, Bytes::new());
            response.await
        });
        let response = self.simulation.join(task).expect("the node responds");
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let body = response.into_body();
        EventStream { simulation: self.simulation.clone(), body, unread: String::new() }
    }
}

/// A keep-alive connection. It connects on first use, and again after a failure.
pub(crate) struct Connection {
    http: HttpClient,
    address: SocketAddr,
    headers: Vec<(String, String)>,
    timeout: Duration,
}

impl Connection {
    fn new(address: SocketAddr, headers: Vec<(String, String)>, timeout: Duration) -> Self {
        Self { http: HttpClient::of(address.to_string()), address, headers, timeout }
    }

    /// Sets the time for which a request waits for its response.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a request. Returns `None` if the connection fails or the request times out.
    pub(crate) async fn send(&mut self, method: &str, path: &str, body: &Value) -> Option<Reply> {
        let reply = tokio::time::timeout(self.timeout, self.exchange(method, path, body)).await;
        let reply = reply.ok().flatten();
        if reply.is_none() {
            // A late response must not be mistaken for the response to the next request.
            self.http = HttpClient::of(self.address.to_string());
        }
        reply
    }

    async fn exchange(&mut self, method: &str, path: &str, body: &Value) -> Option<Reply> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let (head, body) = self.http.send(method, path, &self.headers, body).await?.into_parts();
        Some(Reply {
            request: format!("{method} {}{path}", self.address),
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.collect().await.ok()?.to_bytes(),
        })
    }
}

/// An HTTP response.
pub(crate) struct Reply {
    /// The method and the URL of the request, for messages.
    request: String,
    pub(crate) status: u16,
    headers: HeaderMap,
    body: Bytes,
}

impl Reply {
    /// Parses the body as JSON. Returns null if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Asserts the status, and returns the body.
    #[track_caller]
    pub(crate) fn expect_status(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self}");
        self.json()
    }

    /// Asserts that the status is 200, and returns the body.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        self.expect_status(200)
    }

    /// Asserts that this is a page of messages, and returns them.
    #[track_caller]
    pub(crate) fn messages(&self) -> Vec<Value> {
        match self.ok()["messages"].take() {
            Value::Array(messages) => messages,
            _ => panic!("no list of messages: {self}"),
        }
    }

    /// Asserts that this is a complete problem document whose detail contains `detail`, and returns
    /// it.
    #[track_caller]
    pub(crate) fn expect_problem(&self, status: u16, detail: &str) -> Value {
        let document = self.expect_status(status);
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self}");
        assert_eq!(document["status"], status, "{self}");
        assert_eq!(document["error"], document["detail"], "{self}");
        for field in ["type", "title", "detail"] {
            let text = document[field].as_str().unwrap_or_default();
            assert!(!text.is_empty(), "no {field}: {self}");
        }
        let actual = document["detail"].as_str().unwrap_or_default();
        assert!(actual.contains(detail), "the detail does not contain {detail:?}: {self}");
        document
    }
}

impl std::fmt::Display for Reply {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let body = String::from_utf8_lossy(&self.body);
        write!(formatter, "{} returned {} {body}", self.request, self.status)
    }
}

/// An open stream of server-sent events.
pub(crate) struct EventStream {
    simulation: Rc<Simulation>,
    body: Incoming,
    /// The text that has arrived and has not been returned.
    unread: String,
}

impl EventStream {
    /// Waits for the next event that has data, and returns the data. Returns `None` if the node
    /// ends the stream first.
    #[track_caller]
    pub(crate) fn next_data(&mut self) -> Option<Value> {
        loop {
            while let Some(end) = self.unread.find("\n\n") {
                let event: String = self.unread.drain(..end + 2).collect();
                if let Some(data) = event.lines().find_map(|line| line.strip_prefix("data: ")) {
                    return Some(serde_json::from_str(data).expect("the data is JSON"));
                }
            }
            let frame = self.simulation.block_on(self.body.frame())?;
            let data = frame.expect("the stream ends cleanly").into_data().unwrap_or_default();
            self.unread.push_str(&String::from_utf8_lossy(&data));
        }
    }
}
