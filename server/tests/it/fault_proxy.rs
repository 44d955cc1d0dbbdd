//! An HTTP proxy in front of a real node, which can alter or replace responses to imitate a faulty
//! node.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use serde_json::Value;

use crate::http::Connection;

/// A client request that the proxy received.
#[derive(Clone, Debug)]
pub(crate) struct ProxyRequest {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) body: Vec<u8>,
}

impl ProxyRequest {
    /// Parses the body as JSON. Returns null if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Whether the request publishes message `number`, by the id scheme of `bench` and `test`.
    pub(crate) fn publishes(&self, number: u64) -> bool {
        let id = self.json()["id"].as_str().map(str::to_owned).unwrap_or_default();
        self.path == "/publish" && id.ends_with(&format!("-{number}"))
    }

    /// Forwards the request to the node.
    pub(crate) fn forward(&self, node: &str) -> ProxyResponse {
        let request = Connection::open(node)
            .and_then(|mut connection| connection.send(&self.method, &self.path, &self.body));
        let reply = request.expect("the node answers");
        ProxyResponse { status: reply.status, body: reply.body }
    }
}

/// The response that the proxy sends to the client.
#[derive(Clone, Debug)]
pub(crate) struct ProxyResponse {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

impl ProxyResponse {
    pub(crate) fn json(status: u16, body: &Value) -> Self {
        Self { status, body: body.to_string().into_bytes() }
    }

    /// Replaces every occurrence of `from` in the body with `to`.
    #[track_caller]
    pub(crate) fn replace(self, from: &str, to: &str) -> Self {
        let body = String::from_utf8(self.body).expect("JSON is text");
        Self { body: body.replace(from, to).into_bytes(), ..self }
    }
}

/// Starts a proxy on a free port, and returns its address. `handler` produces the response to each
/// request.
pub(crate) fn start<F>(handler: F) -> String
where
    F: Fn(&ProxyRequest) -> ProxyResponse + Send + Sync + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("get the local address").to_string();
    let handler = Arc::new(handler);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.expect("a connection");
            let handler = handler.clone();
            // An error means that the client went away.
            std::thread::spawn(move || serve(stream, handler.as_ref()));
        }
    });
    address
}

fn serve(
    mut stream: TcpStream,
    handler: &dyn Fn(&ProxyRequest) -> ProxyResponse,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut read = Vec::new();
    while let Some(request) = receive(&mut stream, &mut read)? {
        let ProxyResponse { status, body } = handler(&request);
        let head = format!(
            "HTTP/1.1 {status} Said\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.into_bytes(), body].concat())?;
    }
    Ok(())
}

/// Reads the next request. Returns `None` when the client has closed the connection.
fn receive(stream: &mut TcpStream, read: &mut Vec<u8>) -> io::Result<Option<ProxyRequest>> {
    let end = loop {
        if let Some(at) = read.windows(4).position(|four| four == b"\r\n\r\n") {
            break at + 4;
        }
        if !fill(stream, read)? {
            return Ok(None);
        }
    };
    let head = String::from_utf8_lossy(&read[..end]).to_ascii_lowercase();
    let exact = String::from_utf8_lossy(&read[..end]).into_owned();
    read.drain(..end);
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
    while read.len() < length {
        if !fill(stream, read)? {
            return Ok(None);
        }
    }
    let mut words = exact.split(' ').map(str::to_owned);
    let method = words.next().unwrap_or_default();
    let path = words.next().unwrap_or_default();
    Ok(Some(ProxyRequest { method, path, body: read.drain(..length).collect() }))
}

/// Reads more bytes. Returns `false` at the end of the stream.
fn fill(stream: &mut TcpStream, read: &mut Vec<u8>) -> io::Result<bool> {
    let mut part = [0; 16 << 10];
    let bytes = stream.read(&mut part)?;
    read.extend_from_slice(&part[..bytes]);
    Ok(bytes > 0)
}
