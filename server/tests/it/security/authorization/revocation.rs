//! Streams and long polls whose client loses access.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{self, HandshakeError, Message, WebSocket};

use super::{Client, grant, message};
use crate::http::before_polls_expire;
use crate::process::eventually;
use crate::security::SecureNode;

/// An open stream of Server-Sent Events.
#[derive(Debug)]
pub(super) struct Events(BufReader<TcpStream>);

impl Events {
    /// Returns the value of the next field with this name, or `None` at the end of the stream.
    fn field(&mut self, name: &str) -> Option<String> {
        let mut lines = (&mut self.0).lines().map(|line| line.expect("the stream is readable"));
        lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(": ")?.to_owned()))
    }

    /// Reads the stream to its end, and returns the data of its events.
    fn rest(mut self) -> Vec<Value> {
        let data = std::iter::from_fn(|| self.field("data"));
        data.map(|data| serde_json::from_str(&data).expect("JSON")).collect()
    }
}

fn connect(node: &SecureNode) -> TcpStream {
    let stream = TcpStream::connect(&node.address).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("the timeout is not zero");
    stream
}

/// Opens an event stream, or returns the status that rejects it. HTTP/1.0 avoids chunks.
pub(super) fn open_events(
    node: &SecureNode,
    token: &str,
    id: &str,
    last_event: &str,
) -> Result<Events, String> {
    let mut stream = connect(node);
    let head = format!(
        "GET /subscriptions/{id}/stream HTTP/1.0\r\nauthorization: Bearer {token}\r\n\
         last-event-id: {last_event}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("the request is sent");
    let mut reader = BufReader::new(stream);
    let mut status = String::new();
    reader.read_line(&mut status).expect("a status line");
    if status.contains(" 200 ") { Ok(Events(reader)) } else { Err(status) }
}

/// Opens a WebSocket, or returns the status that rejects it.
pub(super) fn open_socket(
    node: &SecureNode,
    token: &str,
    id: &str,
) -> Result<WebSocket<TcpStream>, u16> {
    let url = format!("ws://{}/subscriptions/{id}/ws?access_token={token}", node.address);
    match tungstenite::client(url.into_client_request().expect("a valid URL"), connect(node)) {
        Ok((socket, _)) => Ok(socket),
        Err(HandshakeError::Failure(tungstenite::Error::Http(reply))) => Err(reply.status().into()),
        Err(error) => panic!("the handshake failed: {error}"),
    }
}

fn send(socket: &mut WebSocket<TcpStream>, frame: Value) {
    socket.send(Message::text(frame.to_string())).expect("the frame is sent");
}

/// Returns the next JSON frame, or `None` if the node closes the socket for a policy violation.
fn receive(socket: &mut WebSocket<TcpStream>) -> Option<Value> {
    loop {
        match socket.read().expect("a frame") {
            Message::Text(text) => return Some(serde_json::from_str(&text).expect("JSON")),
            Message::Close(frame) => {
                assert_eq!(frame.map(|frame| frame.code), Some(CloseCode::Policy));
                return None;
            }
            _ => {}
        }
    }
}

/// Creates a subscription to the topic `orders`, whose leases do not expire during a test.
fn subscribe(admin: &Client, id: &str) {
    admin.subscribe(json!({"id": id, "topics": ["orders"], "ack_wait": "1h"}));
}

fn consumer<'a>(node: &'a SecureNode, name: &str) -> Client<'a> {
    Client::with_grants(node, name, &[grant("consume", ">", ">")])
}

fn await_in_flight(admin: &Client, id: &str, is_expected: impl Fn(u64) -> bool) {
    eventually("the number of leases", || {
        is_expected(admin.get(&format!("/subscriptions/{id}"))["in_flight"].as_u64()?).then_some(())
    });
}

/// Opens every kind of stream and long poll, takes the client's access away with `revoke`, and
/// checks that each of them ends with `status`.
fn check_revocation(revoke: impl FnOnce(&Client), status: u16) {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let client = consumer(&node, "app");
    admin.subscribe(json!({"id": "empty", "topics": ["quiet"]}));
    ["events", "socket"].into_iter().for_each(|id| subscribe(&admin, id));
    admin.publish("orders");
    let open_and_revoke = || {
        std::thread::scope(|scope| {
            let polls =
                ["/subscriptions/empty/messages?wait=30s", "/topics/quiet/messages?wait=30s"];
            let node = &node;
            let token = &client.token;
            let polls = polls.map(|path| scope.spawn(move || node.request(token, "GET", path, "")));
            let mut events = open_events(node, token, "events", "").expect("the stream opens");
            assert!(events.field("data").is_some_and(|data| data.contains("ack_token")));
            let mut socket = open_socket(node, token, "socket").expect("the socket opens");
            send(&mut socket, json!({"type": "credit", "messages": 10}));
            assert_eq!(receive(&mut socket).expect("a message")["type"], "message");
            let without_credit = open_socket(node, token, "empty").expect("the socket opens");

            revoke(&admin);
            admin.publish("orders");
            let mut ends = vec![events.rest()];
            for mut socket in [socket, without_credit] {
                ends.push(std::iter::from_fn(|| receive(&mut socket)).collect());
            }
            ends.extend(polls.map(|poll| vec![poll.join().expect("the poll ends").json()]));
            for end in ends {
                let [problem] = &end[..] else { panic!("expected only a problem: {end:?}") };
                let found = problem.get("problem").unwrap_or(problem)["status"].clone();
                assert_eq!(found, status, "{problem}");
            }
        })
    };
    before_polls_expire(|method, path, body| node.admin(method, path, body), open_and_revoke);
    for id in ["events", "socket"] {
        await_in_flight(&admin, id, |leases| leases == 0);
        assert_eq!(admin.pull(id)[0]["attempt"], 1);
    }
    assert_eq!(admin.counter("sprawl_revoked_streams"), 3);
}

#[test]
fn revoked_token_ends_streams_and_long_polls() {
    let revoke = |admin: &Client| {
        assert!(admin.node.admin("DELETE", "/auth/tokens/app", "").status < 300);
    };
    check_revocation(revoke, 401);
}

#[test]
fn narrowed_role_ends_streams_and_long_polls() {
    let narrow = |admin: &Client| {
        admin.expect(200, "PUT /auth/roles/app", json!({"grants": [grant("consume", "x", ">")]}));
    };
    check_revocation(narrow, 403);
}

#[test]
fn expiry_ends_streams_and_long_polls() {
    let expire = |admin: &Client| {
        admin.expect(200, "PATCH /auth/tokens/app", json!({"expires_in": "1s"}));
        eventually("the expiry", || {
            (admin.get("/auth/tokens/app")["expired"] == true).then_some(())
        });
    };
    check_revocation(expire, 401);
}

#[test]
fn member_that_does_not_read_loses_its_leases_and_its_membership() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let client = consumer(&node, "app");
    let [by_events, by_socket] = ["events", "socket"].map(|group| {
        json!({"group": group, "topics": ["orders"], "ack_wait": "1h", "session_timeout": "3s"})
    });
    // More than the socket buffers hold.
    let payload = "x".repeat(500_000);
    for _ in 0..24 {
        assert_eq!(node.admin("POST", "/topics/orders/messages", &payload).status, 200);
    }
    let events = open_events(&node, &client.token, &client.subscribe(by_events), "");
    let socket = open_socket(&node, &client.token, &client.subscribe(by_socket));
    let events = events.expect("the stream opens");
    let mut socket = socket.expect("it opens");
    send(&mut socket, json!({"type": "credit", "messages": 100}));
    ["events", "socket"].into_iter().for_each(|id| await_in_flight(&admin, id, |n| n > 0));

    assert!(node.admin("DELETE", "/auth/tokens/app", "").status < 300);
    eventually("both streams end", || (admin.counter("sprawl_revoked_streams") == 2).then_some(()));
    for group in ["events", "socket"] {
        await_in_flight(&admin, group, |leases| leases == 0);
        eventually("an empty group", || {
            (admin.get(&format!("/consumer-groups/{group}"))["state"] == "empty").then_some(())
        });
    }
    let received = events.rest();
    assert!(received.len() < 24, "the stream was blocked");
    assert_eq!(received.last().expect("a last event")["status"], 401);
}

#[test]
fn websocket_publishes_are_authorized_one_by_one() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    subscribe(&admin, "s");
    admin.publish("replies");
    let grants = [grant("consume", "orders", "s"), grant("publish", "replies", "")];
    let client = Client::with_grants(&node, "app", &grants);
    let mut socket = open_socket(&node, &client.token, "s").expect("the socket opens");
    for (topic, response) in [("orders", "problem"), ("replies", "published")] {
        let mut frame = message(topic);
        frame["type"] = "publish".into();
        send(&mut socket, frame);
        assert_eq!(receive(&mut socket).expect("a response")["type"], response);
    }
    assert_eq!(admin.get("/topics/orders")["message_count"], 0);
}

#[test]
fn event_id_acknowledges_only_for_the_principal_that_received_it() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let owner = consumer(&node, "a");
    let other = consumer(&node, "b");
    subscribe(&admin, "s");
    admin.publish("orders");
    let open = |client: &Client, last: &str| {
        open_events(&node, &client.token, "s", last).expect("the stream opens")
    };
    let last = open(&owner, "").field("id").expect("an event id");
    open(&other, &last);
    assert_eq!(admin.get("/subscriptions/s")["pending"], 1);
    open(&owner, &last);
    eventually("the acknowledgement", || {
        (admin.get("/subscriptions/s")["pending"] == 0).then_some(())
    });
}

#[test]
fn streams_of_a_rotated_token_end_with_the_overlap() {
    let rotate = |admin: &Client| {
        let send = |method, path| admin.node.admin(method, path, "").status;
        assert_eq!(send("POST", "/auth/tokens/app/rotate"), 200);
        assert_eq!(send("DELETE", "/auth/tokens/app/previous-secrets"), 200);
    };
    check_revocation(rotate, 401);
}
