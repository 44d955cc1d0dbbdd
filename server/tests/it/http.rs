//! A hand-written HTTP/1.1 client, which shares no code, and so no bugs, with the server.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

/// The read and write timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    /// Parses the body as JSON. Returns null if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Returns the value of a header, ignoring the case of its name.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

/// A keep-alive connection.
#[derive(Debug)]
pub(crate) struct Connection<S = TcpStream> {
    stream: S,
    read: Vec<u8>,
}

impl Connection {
    /// Connects to `host:port`.
    pub(crate) fn open(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, read: Vec::new() })
    }

    /// Sets the timeout for responses.
    pub(crate) fn set_timeout(&self, timeout: Duration) {
        self.stream.set_read_timeout(Some(timeout)).expect("the timeout is not zero");
    }

    /// Returns a second handle to the socket, for writing.
    pub(crate) fn writer(&self) -> io::Result<TcpStream> {
        self.stream.try_clone()
    }

    /// Closes the connection.
    pub(crate) fn shutdown(&self) {
        // An error means that the peer has already closed it.
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }

    /// Runs another protocol, such as TLS, beneath HTTP.
    pub(crate) fn over<S>(self, wrap: impl FnOnce(TcpStream) -> S) -> Connection<S> {
        Connection { stream: wrap(self.stream), read: self.read }
    }
}

impl<S: Read + Write> Connection<S> {
    /// Sends a request and reads the response. After an error, the outcome of the request is
    /// unknown.
    pub(crate) fn send(&mut self, method: &str, path: &str, body: &[u8]) -> io::Result<Reply> {
        self.send_with("", method, path, body)
    }

    /// Like `send`, with more headers. Each line of `headers` ends in CRLF.
    pub(crate) fn send_with(
        &mut self,
        headers: &str,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> io::Result<Reply> {
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n");
        let mut request = format!("{head}{headers}\r\n").into_bytes();
        request.extend_from_slice(body);
        self.stream.write_all(&request)?;
        self.receive()
    }

    /// Sends raw bytes and reads a response.
    pub(crate) fn send_raw(&mut self, bytes: &[u8]) -> io::Result<Reply> {
        self.stream.write_all(bytes)?;
        self.receive()
    }

    fn receive(&mut self) -> io::Result<Reply> {
        let end = loop {
            if let Some(at) = self.read.windows(4).position(|four| four == b"\r\n\r\n") {
                break at + 4;
            }
            self.fill()?;
        };
        let head = String::from_utf8_lossy(&self.read[..end]).into_owned();
        self.read.drain(..end);
        let bad = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let reply = Reply { status: status.ok_or_else(|| bad("no status"))?, head, body: vec![] };
        let length = reply.header("content-length").and_then(|length| length.parse().ok());
        let length = length.or((reply.status == 204).then_some(0));
        let length: usize = length.ok_or_else(|| bad("no content-length"))?;
        while self.read.len() < length {
            self.fill()?;
        }
        let body = self.read.drain(..length).collect();
        Ok(Reply { body, ..reply })
    }

    fn fill(&mut self) -> io::Result<()> {
        let mut part = [0; 16 << 10];
        loop {
            match self.stream.read(&mut part) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => {
                    self.read.extend_from_slice(&part[..bytes]);
                    return Ok(());
                }
                // A read with a timeout is not restarted automatically after a signal.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Sends one request on a new connection.
#[track_caller]
pub(crate) fn request(address: &str, method: &str, path: &str, body: &str) -> Reply {
    let sent = Connection::open(address)
        .and_then(|mut connection| connection.send(method, path, body.as_bytes()));
    sent.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

#[track_caller]
pub(crate) fn get(address: &str, path: &str) -> Reply {
    request(address, "GET", path, "")
}

/// Asserts that the status is 200, and returns the body.
#[track_caller]
pub(crate) fn expect_ok(reply: &Reply) -> Value {
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()
}

/// Reads all messages of a topic's first partition, in order, page by page.
#[track_caller]
pub(crate) fn read_all(address: &str, topic: &str) -> Vec<Value> {
    let mut connection = Connection::open(address).expect("the node listens");
    let mut all = Vec::new();
    let mut next = 0;
    loop {
        let path = format!("/topics/{topic}/messages?offset={next}&max=1000");
        let reply = connection.send("GET", &path, b"").expect("get a response");
        let page = reply.json();
        assert_eq!(reply.status, 200, "{page}");
        all.extend(page["messages"].as_array().expect("messages").iter().cloned());
        next = page["next_offset"].as_u64().expect("next_offset");
        if next >= page["end_offset"].as_u64().expect("end_offset") {
            return all;
        }
    }
}

/// Runs `act`, and asserts that it returns before a poll that began earlier has used up its wait.
/// Polls with the longest wait that `act` starts and finishes were therefore ended by an event.
///
/// `send` makes a request from a method, a path and a body.
pub(crate) fn before_polls_expire<T>(
    send: impl Fn(&str, &str, &str) -> Reply + Sync,
    act: impl FnOnce() -> T,
) -> T {
    assert_eq!(send("PUT", "/topics/witness", "{}").status, 200);
    std::thread::scope(|scope| {
        let witness = scope.spawn(|| send("GET", "/topics/witness/messages?offset=0&wait=29s", ""));
        let result = act();
        assert_eq!(send("POST", "/topics/witness/messages", "x").status, 200);
        let page = witness.join().expect("the poll ends").json();
        assert_eq!(page["next_offset"], 1, "the polls ended only when their wait was over");
        result
    })
}
