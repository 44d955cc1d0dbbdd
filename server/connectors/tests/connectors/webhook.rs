//! The webhook sink.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac as _};
use serde_json::{Value, json};
use sha2::Sha256;
use sprawl_connectors::{Connector, ConnectorError, ConnectorKind, outside_bytes};

use crate::endpoint::{Endpoint, Request, SILENCE};
use crate::fixture::{Fixture, SIGNING_KEY, batch};

async fn start(script: &[&str], mut options: Value) -> (Endpoint, Fixture, Box<dyn Connector>) {
    let endpoint = Endpoint::start(script).await;
    let fixture = Fixture::new(&[&endpoint.address]);
    options["url"] = json!(format!("http://{}/hook?a=b", endpoint.address));
    options["signing_secret"] = json!("signing");
    let sink = fixture.open(ConnectorKind::WebhookSink, &options);
    (endpoint, fixture, sink)
}

fn offsets(endpoint: &Endpoint) -> Vec<u64> {
    let offset = |request: &Request| request.headers["webhook-id"].rsplit('_').next()?.parse().ok();
    endpoint.requests().iter().filter_map(offset).collect()
}

fn is_signed_with(request: &Request, key: &str) -> bool {
    let Request { headers, body, .. } = request;
    let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key.as_bytes()).expect("any length");
    mac.update(
        format!("{}.{}.{body}", headers["webhook-id"], headers["webhook-timestamp"]).as_bytes(),
    );
    headers["webhook-signature"] == format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
}

#[tokio::test]
async fn request_is_signed_and_keeps_the_key_and_headers_in_its_body() {
    let (endpoint, fixture, mut sink) = start(&[], json!({})).await;
    let mut batch = batch(&[br#"{"id": 1}"#]);
    batch.messages[0].key = Some("a\r\nHost: b".into());
    batch.messages[0].headers = vec![("webhook-id".to_owned(), "other".into())];
    assert_eq!(sink.write(&batch).await, Ok(vec![]));
    fixture.set_secret("signing", "rotated");
    assert_eq!(sink.write(&batch).await, Ok(vec![]));

    let requests = endpoint.requests();
    assert_eq!(requests[0].line, "POST /hook?a=b HTTP/1.1");
    assert!(is_signed_with(&requests[0], SIGNING_KEY) && is_signed_with(&requests[1], "rotated"));
    for request in &requests {
        assert_eq!(request.headers["webhook-id"], "0000000000000abc_2_10");
        assert_eq!(request.headers["idempotency-key"], "0000000000000abc_2_10");
    }
    let expected = json!({
        "topic": "orders", "partition": 2, "offset": 10, "timestamp": 1000, "key": "a\r\nHost: b",
        "headers": [{"name": "webhook-id", "value": "other"}], "payload": {"id": 1},
    });
    assert_eq!(serde_json::from_str::<Value>(&requests[0].body).ok(), Some(expected));
}

#[tokio::test]
async fn repeated_write_continues_at_the_failed_message_and_keeps_rejections() {
    let script = ["200 OK", "422 Invalid", "429 Later\r\nRetry-After: 7"];
    let (endpoint, _fixture, mut sink) = start(&script, json!({"max_attempts": 1})).await;
    let batch = batch(&[b"1", b"2", b"3", b"4"]);
    let reason = "the webhook answered with status 429".to_owned();
    let retry_after = Some(Duration::from_secs(7));
    assert_eq!(sink.write(&batch).await, Err(ConnectorError::Retryable { reason, retry_after }));
    let rejections = sink.write(&batch).await.expect("delivered");
    assert_eq!(rejections.iter().map(|one| one.offset).collect::<Vec<_>>(), [11]);
    assert_eq!(offsets(&endpoint), [10, 11, 12, 12, 13]);
}

#[tokio::test]
async fn request_body_counts_as_outside_bytes() {
    let (endpoint, _fixture, mut sink) = start(&[], json!({})).await;
    let before = outside_bytes();
    assert_eq!(sink.write(&batch(&[b"1"])).await, Ok(vec![]));
    // Other tests share the total.
    assert!(outside_bytes() - before >= endpoint.requests()[0].body.len() as u64);
}

#[tokio::test]
async fn retry_after_may_be_a_date_and_is_limited() {
    let tomorrow = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(86_400));
    let answer = format!("503 Later\r\nRetry-After: {tomorrow}");
    let (_endpoint, _fixture, mut sink) = start(&[&answer], json!({})).await;
    let Err(ConnectorError::Retryable { retry_after, .. }) = sink.write(&batch(&[b"1"])).await
    else {
        panic!("503 is retryable");
    };
    assert_eq!(retry_after, Some(Duration::from_secs(15 * 60)));
}

#[tokio::test]
async fn message_that_keeps_failing_is_rejected_after_max_attempts() {
    let (endpoint, _fixture, mut sink) = start(&["500 No"; 4], json!({"max_attempts": 4})).await;
    let batch = batch(&[b"1", b"2"]);
    assert!(matches!(sink.write(&batch).await, Err(ConnectorError::Retryable { .. })));
    let rejections = sink.write(&batch).await.expect("delivered");
    assert_eq!(rejections[0].reason, "the webhook answered with status 500, after 4 attempts");
    assert_eq!(offsets(&endpoint), [10, 10, 10, 10, 11]);
}

#[tokio::test]
async fn request_without_an_answer_times_out() {
    let options = json!({"timeout_ms": 1_000, "max_attempts": 1});
    let (_endpoint, _fixture, mut sink) = start(&[SILENCE], options).await;
    let rejections = sink.write(&batch(&[b"1"])).await.expect("rejected");
    assert!(rejections[0].reason.starts_with("the webhook did not answer"), "{rejections:?}");
}

#[tokio::test]
async fn problem_of_the_endpoint_rejects_no_message() {
    let script = ["401 No", "403 No", "404 No", "502 No", "503 No", "410 Gone"];
    let (_endpoint, _fixture, mut sink) = start(&script, json!({"max_attempts": 1})).await;
    let batch = batch(&[b"1"]);
    for _ in 0..5 {
        assert!(matches!(sink.write(&batch).await, Err(ConnectorError::Retryable { .. })));
    }
    assert!(matches!(sink.write(&batch).await, Err(ConnectorError::Fatal { .. })));
}

#[tokio::test]
async fn redirect_is_not_followed() {
    let other = Endpoint::start(&[]).await;
    let redirect = format!("307 Moved\r\nLocation: http://{}/", other.address);
    let (_endpoint, _fixture, mut sink) = start(&[&redirect], json!({})).await;
    let error = sink.write(&batch(&[b"1"])).await.expect_err("not delivered");
    assert!(error.to_string().ends_with("redirects are not followed"), "{error}");
    assert!(other.requests().is_empty());
}

#[tokio::test]
async fn destination_off_the_allow_list_gets_no_request() {
    let endpoint = Endpoint::start(&[]).await;
    let options =
        json!({"url": format!("http://{}", endpoint.address), "signing_secret": "signing"});
    let fixture = Fixture::new(&[]);
    let mut sink = fixture.open(ConnectorKind::WebhookSink, &options);
    let error = sink.write(&batch(&[b"1"])).await.expect_err("not allowed");
    assert!(error.to_string().contains("is not allowed"), "{error}");
    assert!(endpoint.requests().is_empty());
}
