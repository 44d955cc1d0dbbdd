//! Server-sent events. Reconnecting acknowledges messages, and the node ends streams periodically
//! so that listen-only clients reconnect.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::http::{get, request};
use crate::process::{Node, command, eventually, run};

/// One event: its id and its data.
pub(crate) type Event = (String, Value);

/// An open stream, which is read in the background. Dropping it closes the connection.
pub(crate) struct Stream {
    received: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<hyper::Result<()>>,
    runtime: Runtime,
}

impl Stream {
    /// Opens the stream of a subscription or group member, resuming after the event `last`.
    #[track_caller]
    pub(crate) fn of(node: &Node, id: &str, last: Option<&str>) -> Self {
        let mut request = Request::get(format!("/subscriptions/{id}/stream"));
        if let Some(last) = last {
            request = request.header("last-event-id", last);
        }
        Self::open(node, request)
    }

    #[track_caller]
    pub(crate) fn open(node: &Node, request: hyper::http::request::Builder) -> Self {
        let request = request.header("host", &node.address).body(Empty::new()).expect("a request");
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let mut response = runtime.block_on(send(&node.address, request)).expect("get a response");
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let received = Arc::<Mutex<Vec<u8>>>::default();
        let buffer = Arc::clone(&received);
        let reader = runtime.spawn(async move {
            while let Some(frame) = response.frame().await {
                let data = frame?.into_data().unwrap_or_default();
                buffer.lock().expect("the lock is not poisoned").extend_from_slice(&data);
            }
            Ok(())
        });
        Self { received, reader, runtime }
    }

    fn text(&self) -> String {
        let received = self.received.lock().expect("the lock is not poisoned");
        String::from_utf8_lossy(&received).into_owned()
    }

    /// Returns the events that have arrived completely.
    fn events(&self) -> Vec<Event> {
        let text = self.text();
        let complete = text.rsplit_once("\n\n").map_or("", |(complete, _)| complete);
        let field = |event: &str, name: &str| {
            let mut lines = event.lines().filter_map(|line| line.split_once(": "));
            lines.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
        };
        let messages = complete.split("\n\n").filter(|event| event.starts_with("event: message\n"));
        messages
            .map(|event| {
                let data = field(event, "data").expect("data");
                let id = field(event, "id").expect("an id");
                (id, serde_json::from_str(&data).expect("JSON"))
            })
            .collect()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, count: usize) -> Vec<Event> {
        eventually("events", || Some(self.events()).filter(|events| events.len() >= count))
    }

    /// Waits until the node ends the response. Panics if the connection breaks instead.
    #[track_caller]
    pub(crate) fn wait_for_end(&mut self) {
        eventually("the end of the stream", || self.reader.is_finished().then_some(()));
        let ended = self.runtime.block_on(&mut self.reader).expect("the reader finishes");
        ended.expect("the stream ends cleanly");
    }
}

/// Sends a request on a new connection of its HTTP version.
async fn send(address: &str, request: Request<Empty<Bytes>>) -> hyper::Result<Response<Incoming>> {
    let socket = TokioIo::new(TcpStream::connect(address).await.expect("the node listens"));
    if request.version() == Version::HTTP_2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), socket).await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    } else {
        let (mut sender, connection) = http1::handshake(socket).await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    }
}

#[track_caller]
fn subscribe(node: &Node, ack_wait: &str) {
    let body = json!({"id": "s", "topics": ["t"], "ack_wait": ack_wait}).to_string();
    let reply = request(&node.address, "POST", "/subscribe", &body);
    assert_eq!(reply.status, 200, "{}", reply.json());
}

#[track_caller]
fn publish(node: &Node, payload: &str) {
    let body = json!({"topic": "t", "payload": payload}).to_string();
    assert_eq!(request(&node.address, "POST", "/publish", &body).status, 200);
}

fn payloads(events: &[Event]) -> Vec<&str> {
    events.iter().filter_map(|(_, data)| data["payload"].as_str()).collect()
}

#[test]
fn reconnecting_acknowledges_and_the_rest_is_redelivered() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    subscribe(&node, "3s");
    for payload in ["one", "two", "three"] {
        publish(&node, payload);
    }
    let mut first = Stream::of(&node, "s", None);
    let events = first.wait_for(3);
    assert_eq!(payloads(&events), ["one", "two", "three"]);
    assert!(events.iter().all(|(_, data)| data["attempt"] == 1 && data["ack_token"].is_string()));
    assert!(first.text().starts_with("retry: 100\n\n"), "{}", first.text());
    // Without acknowledgements, the node ends the stream cleanly.
    first.wait_for_end();

    let second = Stream::of(&node, "s", Some(&events[1].0));
    let again = second.wait_for(1);
    assert_eq!((payloads(&again), &again[0].1["attempt"]), (vec!["three"], &json!(2)));
    assert_ne!(again[0].0, events[2].0, "an event has an id of its own");
    let third = Stream::of(&node, "s", Some(&again[0].0));
    eventually("a stream that is open", || third.text().contains("retry").then_some(()));
    drop((second, third));
    let pulled = get(&node.address, "/subscriptions/s/messages?wait=10s").json();
    assert_eq!(pulled["messages"], json!([]), "every message is acknowledged");
}

#[test]
fn listen_only_client_receives_every_message_once() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    subscribe(&node, "60s");
    let mut connection = crate::http::Connection::open(&node.address).expect("connect to the node");
    for number in 0..2_100 {
        let body = json!({"topic": "t", "payload": number.to_string()}).to_string();
        let reply = connection.send("POST", "/publish", body.as_bytes()).expect("get a response");
        assert_eq!(reply.status, 200);
    }
    let mut all = Vec::new();
    let mut last: Option<String> = None;
    for wanted in [1_000, 1_000, 100] {
        let mut stream = Stream::of(&node, "s", last.as_deref());
        let mut events = stream.wait_for(wanted);
        assert_eq!(events.len(), wanted);
        if wanted == 1_000 {
            // The stream ends at its message limit.
            stream.wait_for_end();
        }
        last = events.last().map(|(id, _)| id.clone());
        all.append(&mut events);
    }
    let expected: Vec<String> = (0..2_100).map(|number| number.to_string()).collect();
    assert_eq!(payloads(&all), expected);
    assert!(all.iter().all(|(_, data)| data["attempt"] == 1));
}

#[test]
fn explicit_acks_keep_a_stream_open() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    subscribe(&node, "30s");
    // An unknown session in `Last-Event-ID` does not prevent streaming.
    let mut stream = Stream::of(&node, "s", Some("nobody-7"));
    publish(&node, "one");
    let events = stream.wait_for(1);
    let tokens = json!({"tokens": [events[0].1["ack_token"]]}).to_string();
    let acked = request(&node.address, "POST", "/subscriptions/s/ack", &tokens).json();
    assert_eq!(acked["acked"], 1);
    // Without the ack, the stream would end a third of the 30 s ack wait after the first message.
    // It stays open instead.
    eventually("a keep-alive comment", || stream.text().ends_with("\n:\n\n").then_some(()));
    publish(&node, "two");
    assert_eq!(payloads(&stream.wait_for(2)), ["one", "two"]);
    // The second message is not acknowledged, so the stream ends.
    stream.wait_for_end();
}

#[test]
fn shutdown_ends_streams_and_unknown_subscription_is_404() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let absent = get(&node.address, "/subscriptions/none/stream");
    assert_eq!(
        (absent.status, absent.header("content-type")),
        (404, Some("application/problem+json"))
    );
    assert_eq!(get(&node.address, "/subscriptions/none/stream?max=1").status, 400);
    subscribe(&node, "30s");
    let url = format!("http://{}/subscriptions/s/stream", node.address);
    let over_http2 = Stream::open(&node, Request::get(url).version(Version::HTTP_2));
    let mut streams = [Stream::of(&node, "s", None), over_http2];
    for stream in &streams {
        eventually("an open stream", || stream.text().contains("retry").then_some(()));
    }
    node.stop_drained();
    for stream in &mut streams {
        stream.wait_for_end();
    }
}

/// Needs curl.
mod interop {
    use super::*;

    #[test]
    fn curl_reads_a_stream_to_its_end() {
        for version in ["--http1.1", "--http2-prior-knowledge"] {
            let folder = tempfile::tempdir().expect("create temp dir");
            let node = Node::start(&folder.path().join("data"));
            subscribe(&node, "3s");
            publish(&node, "one");
            let url = format!("http://{}/subscriptions/s/stream", node.address);
            let output = run(command("curl").args(["-sSN", version, &url]));
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && text.contains(r#""payload":"one""#), "{output:?}");
        }
    }
}
