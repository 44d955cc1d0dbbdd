//! The bare layer: one thread, which reads every request that is ready, commits all their bodies,
//! and responds to each.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsRawFd as _;

use anyhow::ensure;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Registry, Token};

use crate::log::Log;
use crate::publisher::PUBLISHED;
use crate::request::{HEAD_BYTES_MAX, find_body};

/// The token of the listener. That of a connection is its file descriptor.
const LISTENER: Token = Token(usize::MAX);
/// The maximum number of connections that are read in one turn.
const EVENTS_MAX: usize = 1_024;

/// A connection with one request at a time.
struct Connection {
    stream: TcpStream,
    /// Grows to the size of the largest request.
    buffer: Vec<u8>,
    filled: usize,
}

/// The result of reading from a connection.
enum Received<'a> {
    Body(&'a [u8]),
    Incomplete,
    Closed,
}

/// Serves the connections of a non-blocking listener, until the log fails.
pub(crate) fn serve(listener: std::net::TcpListener, mut log: Log) -> anyhow::Result<()> {
    let response = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n\
         {PUBLISHED}",
        PUBLISHED.len()
    );
    let mut listener = TcpListener::from_std(listener);
    let mut poll = Poll::new()?;
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let mut events = Events::with_capacity(EVENTS_MAX);
    let mut connections: HashMap<Token, Connection> = HashMap::new();
    let mut waiting: Vec<Token> = Vec::new();
    loop {
        match poll.poll(&mut events, None) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            result => result?,
        }
        for event in &events {
            let token = event.token();
            if token == LISTENER {
                accept_all(&listener, poll.registry(), &mut connections)?;
                continue;
            }
            let Some(connection) = connections.get_mut(&token) else { continue };
            match connection.receive() {
                Ok(Received::Body(body)) => {
                    log.push(body);
                    waiting.push(token);
                }
                Ok(Received::Incomplete) => {}
                Ok(Received::Closed) => {
                    connections.remove(&token);
                }
                Err(error) => {
                    eprintln!("baseline: closing a connection: {error:#}");
                    connections.remove(&token);
                }
            }
        }
        log.commit()?;
        for token in waiting.drain(..) {
            let Some(connection) = connections.get_mut(&token) else { continue };
            // The client has read all earlier responses, so this one fits in the socket's buffer.
            if connection.stream.write_all(response.as_bytes()).is_err() {
                connections.remove(&token);
            }
        }
    }
}

fn accept_all(
    listener: &TcpListener,
    registry: &Registry,
    connections: &mut HashMap<Token, Connection>,
) -> io::Result<()> {
    loop {
        let (mut stream, _) = match listener.accept() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            result => result?,
        };
        stream.set_nodelay(true)?;
        let token = Token(stream.as_raw_fd() as usize);
        registry.register(&mut stream, token, Interest::READABLE)?;
        let buffer = vec![0; HEAD_BYTES_MAX];
        connections.insert(token, Connection { stream, buffer, filled: 0 });
    }
}

impl Connection {
    /// Reads until the request is complete, or the socket is empty.
    ///
    /// Readiness is edge-triggered. A complete request still needs no further read to empty the
    /// socket, because the client sends nothing until it has the response.
    fn receive(&mut self) -> anyhow::Result<Received<'_>> {
        loop {
            match self.stream.read(&mut self.buffer[self.filled..]) {
                Ok(0) => return Ok(Received::Closed),
                Ok(count) => self.filled += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Ok(Received::Incomplete);
                }
                Err(error) => return Err(error.into()),
            }
            let Some(body) = find_body(&self.buffer[..self.filled])? else { continue };
            ensure!(self.filled <= body.end, "pipelined requests are not supported");
            if self.filled == body.end {
                self.filled = 0;
                return Ok(Received::Body(&self.buffer[body]));
            }
            if self.buffer.len() < body.end {
                self.buffer.resize(body.end, 0);
            }
        }
    }
}
