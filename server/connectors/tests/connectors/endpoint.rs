//! An HTTP server on loopback that records requests and gives scripted answers.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// In a script, the answer that never comes.
pub(crate) const SILENCE: &str = "";

#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) line: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
}

pub(crate) struct Endpoint {
    pub(crate) address: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Endpoint {
    /// Answers with the script's entries, then with 200. An entry is a status, and may continue
    /// with header lines.
    pub(crate) async fn start(script: &[&str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let mut script: Vec<_> = script.iter().rev().map(|entry| (*entry).to_owned()).collect();
        let recorded = Arc::clone(&requests);
        tokio::spawn(async move {
            let mut unanswered = Vec::new();
            while let Ok((socket, _)) = listener.accept().await {
                let mut socket = BufReader::new(socket);
                let request = read_request(&mut socket).await.expect("a whole request");
                recorded.lock().expect("no panic").push(request);
                let entry = script.pop().unwrap_or_else(|| "200 OK".to_owned());
                if entry == SILENCE {
                    unanswered.push(socket);
                    continue;
                }
                let answer =
                    format!("HTTP/1.1 {entry}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                socket.write_all(answer.as_bytes()).await.expect("a waiting client");
            }
        });
        Self { address, requests }
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().expect("no panic").clone()
    }
}

async fn read_request(socket: &mut BufReader<TcpStream>) -> io::Result<Request> {
    let mut line = String::new();
    socket.read_line(&mut line).await?;
    let mut headers = BTreeMap::new();
    loop {
        let mut header = String::new();
        socket.read_line(&mut header).await?;
        let Some((name, value)) = header.split_once(':') else { break };
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let mut body = vec![0; headers["content-length"].parse().map_err(io::Error::other)?];
    socket.read_exact(&mut body).await?;
    let body = String::from_utf8(body).map_err(io::Error::other)?;
    Ok(Request { line: line.trim().to_owned(), headers, body })
}
