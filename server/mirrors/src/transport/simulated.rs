//! HTTP requests to a source cluster over the simulated network, without TLS or compression.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use sprawl_server_service::Service;
use sprawl_server_service::net::lazy_flush::LazyFlush;
use tokio::net::TcpStream;

use crate::definition::Connection;
use crate::link::{HttpReply, LinkError};

/// Opens one connection for each request.
#[derive(Debug)]
pub(crate) struct Transport;

pub(crate) fn check_url(text: &str) -> Result<(), String> {
    split(&format!("{text}/")).map(drop).ok_or_else(|| "must have the form http://IP:PORT".into())
}

pub(crate) fn check_ca(_: &str) -> Result<(), String> {
    Err("TLS is not simulated".to_owned())
}

impl Transport {
    pub(crate) fn new(_: &Service) -> Self {
        Self
    }

    pub(crate) async fn post(
        &self,
        _: &Connection,
        url: &str,
        body: Bytes,
    ) -> Result<HttpReply, LinkError> {
        exchange(url, body).await.ok_or_else(|| LinkError::Unreachable("the request failed".into()))
    }
}

async fn exchange(url: &str, body: Bytes) -> Option<HttpReply> {
    let (address, path) = split(url)?;
    let request = hyper::Request::post(path).header("host", address.to_string());
    let request = request.header("content-type", "application/json").body(Full::new(body)).ok()?;
    let stream = TcpStream::connect(address).await.ok()?;
    let (mut sender, connection) = handshake(TokioIo::new(LazyFlush::new(stream))).await.ok()?;
    // An error of the connection surfaces in the request.
    tokio::spawn(async move { drop(connection.await) });
    let response = sender.send_request(request).await.ok()?;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.ok()?.to_bytes();
    Some(HttpReply { status, wire_bytes: body.len() as u64, body })
}

fn split(url: &str) -> Option<(SocketAddr, &str)> {
    let rest = url.strip_prefix("http://")?;
    let (address, path) = rest.split_at(rest.find('/')?);
    Some((address.parse().ok()?, path))
}
