//! The S3 sink.

use serde_json::{Value, json};
use sprawl_connectors::{Connector, ConnectorError, ConnectorKind};

use crate::endpoint::Endpoint;
use crate::fixture::{Fixture, batch};

fn open(fixture: &Fixture, endpoint: &Endpoint) -> Box<dyn Connector> {
    let options = json!({
        "endpoint": format!("http://{}", endpoint.address), "bucket": "lake", "prefix": "raw/",
        "access_key_secret": "access", "secret_key_secret": "secret",
    });
    fixture.open(ConnectorKind::S3Sink, &options)
}

#[tokio::test]
async fn retry_writes_the_same_object_with_the_current_keys() {
    let endpoint = Endpoint::start(&["500 No"]).await;
    let fixture = Fixture::new(&[&endpoint.address]);
    let mut sink = open(&fixture, &endpoint);
    let batch = batch(&[b"1", b"2"]);
    assert!(matches!(sink.write(&batch).await, Err(ConnectorError::Retryable { .. })));
    fixture.set_secret("access", "ROTATED");
    assert_eq!(sink.write(&batch).await, Ok(vec![]));

    let requests = endpoint.requests();
    let name = "raw/orders/2/00000000000000000010-00000000000000000011-0000000000000abc.ndjson";
    assert!(requests[0].line.starts_with(&format!("PUT /lake/{name}")), "{}", requests[0].line);
    assert_eq!((&requests[0].line, &requests[0].body), (&requests[1].line, &requests[1].body));
    assert!(requests[0].headers["authorization"].contains("Credential=ACCESSKEY/"));
    assert!(requests[1].headers["authorization"].contains("Credential=ROTATED/"));
}

#[tokio::test]
async fn every_payload_becomes_one_line() {
    let endpoint = Endpoint::start(&[]).await;
    let fixture = Fixture::new(&[&endpoint.address]);
    let unbalanced = "[".repeat(100_000);
    let mut batch =
        batch(&[b"{\r\n\"a\": \"b\\n\"}\n", b"1}\n{", b"\xff", unbalanced.as_bytes(), b"", b""]);
    batch.messages[5].payload = None;
    batch.messages[5].key = Some(vec![0xfe].into());
    assert_eq!(open(&fixture, &endpoint).write(&batch).await, Ok(vec![]));

    let parse = |line| serde_json::from_str(line).expect("JSON");
    let requests = endpoint.requests();
    let lines: Vec<Value> = requests[0].body.lines().map(parse).collect();
    assert_eq!(lines.len(), 6);
    assert_eq!(lines[0]["payload"], json!({"a": "b\n"}));
    assert_eq!(lines[1]["payload_text"], "1}\n{");
    assert_eq!(lines[2]["payload_base64"], "/w==");
    assert_eq!(lines[3]["payload_text"], unbalanced);
    assert_eq!(lines[4]["payload_text"], "");
    assert_eq!((&lines[5]["tombstone"], &lines[5]["key_base64"]), (&json!(true), &json!("/g==")));
}

#[tokio::test]
async fn only_the_allowed_endpoint_gets_requests() {
    let other = Endpoint::start(&[]).await;
    let redirect = format!("307 Moved\r\nLocation: http://{}/", other.address);
    let endpoint = Endpoint::start(&[&redirect]).await;
    let fixture = Fixture::new(&[&endpoint.address]);
    assert!(open(&fixture, &endpoint).write(&batch(&[b"1"])).await.is_err());
    assert!(open(&fixture, &other).write(&batch(&[b"1"])).await.is_err());
    assert_eq!((endpoint.requests().len(), other.requests().len()), (1, 0));
}
