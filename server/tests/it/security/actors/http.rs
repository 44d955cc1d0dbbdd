//! Long polls, group members, event streams, live queries and WebSockets.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

use super::tenant::{STEP_WAIT, Tenant, is_readable};
use super::{Actor, DENIED, Outcome};

pub(super) fn fetch(tenant: &mut Tenant) -> Outcome<Actor> {
    keep_open(tenant, "GET /topics/NAME.in/messages?offset=NEXT&wait=30s", "")
}

pub(super) fn pull(tenant: &mut Tenant) -> Outcome<Actor> {
    keep_open(tenant, "GET /subscriptions/NAME/messages?wait=30s", "")
}

/// A static member, which takes its partitions back at once when it joins again.
pub(super) fn member(tenant: &mut Tenant) -> Outcome<Actor> {
    let join = json!({"group": "NAME.g", "topics": ["NAME.in"], "instance_id": "only"});
    let joined = tenant.attempt("POST /subscribe", join)?;
    let path = format!("/subscriptions/{}", joined["id"].as_str().expect("a member id"));
    Ok(Box::new(move |tenant| {
        let renewed = tenant.attempt(&format!("POST {path}/heartbeat"), Value::Null);
        let pulled = tenant.attempt(&format!("GET {path}/messages?wait=100ms"), Value::Null);
        let is_denied = pulled.as_ref().is_err_and(|reason| reason.contains(DENIED));
        assert_eq!(renewed.is_err(), is_denied, "only a revocation ends the session: {renewed:?}");
        for message in pulled?["messages"].as_array().expect("messages") {
            tenant.receive(message.to_string().as_bytes());
            tenant.send(&format!("POST {path}/ack"), json!({"tokens": [message["ack_token"]]}));
        }
        Ok(())
    }))
}

pub(super) fn events(tenant: &mut Tenant) -> Outcome<Actor> {
    keep_open(tenant, "GET /subscriptions/NAME/stream", "")
}

pub(super) fn live_query(tenant: &mut Tenant) -> Outcome<Actor> {
    let body = r#"{"sql": "SELECT label FROM \"NAME.in\" EMIT CHANGES", "from": "earliest"}"#;
    keep_open(tenant, "POST /sql", body)
}

pub(super) fn socket_consumer(tenant: &mut Tenant) -> Outcome<Actor> {
    let mut socket = open_socket(tenant)?;
    let credit = json!({"type": "credit", "messages": 1_000});
    socket.send(Message::text(credit.to_string())).expect("the frame is sent");
    socket.get_ref().set_read_timeout(Some(STEP_WAIT)).expect("the timeout is not zero");
    Ok(Box::new(move |tenant| {
        let Ok(Message::Text(text)) = socket.read() else { return Ok(()) };
        tenant.receive(text.as_bytes());
        check_for_problem(&text)
    }))
}

pub(super) fn socket_publisher(tenant: &mut Tenant) -> Outcome<Actor> {
    let mut socket = open_socket(tenant)?;
    Ok(Box::new(move |tenant| {
        tenant.send_each(|tenant, payload| {
            let frame = json!({"type": "publish", "topic": "NAME.out", "payload": payload});
            // If the node has closed the socket, its reason is still there to be read.
            let _ = socket.send(Message::text(tenant.expand(&frame.to_string())));
            loop {
                if let Message::Text(text) = socket.read().expect("a frame") {
                    return check_for_problem(&text);
                }
            }
        })
    }))
}

/// Keeps a request open, and repeats it whenever it has succeeded. HTTP/1.0 avoids chunks.
fn keep_open(tenant: &Tenant, request: &'static str, body: &'static str) -> Outcome<Actor> {
    let open = move |tenant: &Tenant| {
        let line = tenant.expand(request).replace("NEXT", &tenant.received.len().to_string());
        let token = &tenant.token;
        let body = tenant.expand(body);
        let headers = format!("authorization: Bearer {token}\r\ncontent-length: {}", body.len());
        let mut socket = tenant.connect(None);
        let all = format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
        socket.write_all(all.as_bytes()).expect("the request is sent");
        socket
    };
    let mut socket = open(tenant);
    let mut response = Vec::new();
    Ok(Box::new(move |tenant| {
        while is_readable(&socket) {
            let mut part = [0; 4_096];
            let count = socket.read(&mut part).expect("the response is readable");
            response.extend_from_slice(&part[..count]);
            tenant.receive(&response);
            if count == 0 {
                check_for_problem(&String::from_utf8_lossy(&response))?;
                socket = open(tenant);
                response = Vec::new();
            }
        }
        Ok(())
    }))
}

fn open_socket(tenant: &Tenant) -> Outcome<WebSocket<TcpStream>> {
    let Tenant { fixture, name, token, .. } = tenant;
    let url = format!("ws://{}/subscriptions/{name}/ws?access_token={token}", fixture.node.address);
    let opened = tungstenite::client(url, tenant.connect(None));
    opened.map(|(socket, _)| socket).map_err(|error| error.to_string())
}

fn check_for_problem(text: &str) -> Outcome {
    if text.contains(r#""status":4"#) { Err(text.to_owned()) } else { Ok(()) }
}
