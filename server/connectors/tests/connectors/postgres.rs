//! The connections of the PostgreSQL connectors, against a socket that is not a database.

use futures_util::FutureExt as _;
use serde_json::json;
use sprawl_connectors::{Connector, ConnectorError, ConnectorKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::fixture::{Fixture, batch};

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound socket").to_string();
    (listener, address)
}

fn open(fixture: &Fixture, kind: ConnectorKind, address: &str) -> Box<dyn Connector> {
    let url = format!("postgres://app@{address}/shop");
    fixture.open(kind, &json!({"url": url, "table": "orders", "password_secret": "secret"}))
}

#[tokio::test]
async fn server_without_tls_gets_nothing_but_the_tls_request() {
    let (listener, address) = listen().await;
    let fixture = Fixture::new(&[&address]);
    let mut sink = open(&fixture, ConnectorKind::PostgresSink, &address);
    let server = async {
        let (mut socket, _) = listener.accept().await?;
        socket.write_all(b"N").await?;
        socket.read_to_end(&mut Vec::new()).await
    };
    let (connected, received) = tokio::join!(sink.connect(), server);
    let error = connected.expect_err("no TLS");
    assert!(error.to_string().contains("does not offer TLS"), "{error}");
    assert_eq!(received.ok(), Some(8));
}

#[tokio::test]
async fn destination_off_the_allow_list_gets_no_connection() {
    let (listener, address) = listen().await;
    let fixture = Fixture::new(&[]);
    let mut sink = open(&fixture, ConnectorKind::PostgresSink, &address);
    let mut source = open(&fixture, ConnectorKind::PostgresSource, &address);
    let results = [sink.connect().await, source.read(b"").await.map(drop), source.release().await];
    for result in results {
        assert!(result.is_err_and(|error| error.to_string().contains("is not allowed")));
    }
    assert!(listener.accept().now_or_never().is_none());
}

#[tokio::test]
async fn sink_does_not_connect_during_a_write() {
    let (listener, address) = listen().await;
    let fixture = Fixture::new(&[&address]);
    let mut sink = open(&fixture, ConnectorKind::PostgresSink, &address);
    let result = sink.write(&batch(&[b"{}"])).await;
    assert_eq!(result, Err(ConnectorError::retryable("the sink is not connected")));
    assert!(listener.accept().now_or_never().is_none());
}

#[tokio::test]
async fn unknown_checkpoint_is_fatal() {
    let (_listener, address) = listen().await;
    let fixture = Fixture::new(&[&address]);
    let mut source = open(&fixture, ConnectorKind::PostgresSource, &address);
    assert!(matches!(source.read(br#"{"V2":{}}"#).await, Err(ConnectorError::Fatal { .. })));
}
