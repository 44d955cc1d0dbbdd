//! The client: settings, failover, errors and topic administration.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use serde_json::json;
use sprawl_client::{Client, Consumer, Delivery, Error, Message, Producer, TopicSettings};

use super::mock::{Mock, Reply, refusing_node, soon};

fn topic_list() -> Reply {
    let topic = json!({"name": "t", "partitions": 2, "message_count": null, "subscriber_count": 0});
    Reply::json(json!({"topics": [topic]}))
}

#[tokio::test]
async fn client_fails_over_and_stays_on_the_working_node() {
    let (refusing, _socket) = refusing_node();
    let silent = Mock::start(|_, _| Reply::Silence).await;
    let unavailable = Mock::start(|_, _| Reply::problem(503, "no")).await;
    let working = Mock::start(|_, _| topic_list()).await;
    let builder = Client::builder([&refusing, &silent.url, &unavailable.url, &working.url]);
    let client = builder.token(" secret\n").request_timeout(Duration::from_secs(5)).build();
    let client = client.expect("valid settings");
    for _ in 0..2 {
        let topics = soon(client.list_topics()).await.expect("the list");
        assert_eq!((topics[0].name.as_str(), topics[0].message_count), ("t", None));
    }
    assert_eq!([silent, unavailable].map(|node| node.requests().len()), [1, 1]);
    assert_eq!(working.requests()[1].headers["authorization"], "Bearer secret");
}

#[tokio::test]
async fn redirect_is_an_error() {
    let target = Mock::start(|_, _| topic_list()).await;
    let location = format!("location: {}/topics\r\n", target.url);
    let node = Mock::start(move |_, _| Reply::Response(307, location.clone(), Vec::new())).await;
    let error = node.client().list_topics().await.expect_err("a redirect");
    assert_eq!(error.to_string(), "307 Temporary Redirect");
    assert!(target.requests().is_empty());
}

#[tokio::test]
async fn error_carries_the_problem_and_is_not_retried() {
    let node = Mock::start(|_, _| Reply::problem(404, "no")).await;
    let Err(Error::Api(error)) = node.client().describe_topic("a/b ?").await else {
        panic!("expected an error response");
    };
    assert_eq!(error.to_string(), "404 Test: why");
    assert_eq!(error.problem_type, "urn:test");
    let lines: Vec<String> = node.requests().into_iter().map(|request| request.line).collect();
    assert_eq!(lines, ["GET /topics/a%2Fb%20%3F"]);
}

#[tokio::test]
async fn retry_after_beyond_the_retry_timeout_ends_the_call() {
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(3600));
    for value in [date, u64::MAX.to_string()] {
        let header = format!("retry-after: {value}\r\n");
        let node = Mock::start(move |_, _| Reply::Response(429, header.clone(), Vec::new())).await;
        let Err(Error::Api(error)) = soon(node.client().list_topics()).await else {
            panic!("expected an error response");
        };
        assert!(error.retry_after > Duration::from_secs(3000));
        assert_eq!(node.requests().len(), 1);
    }
}

#[tokio::test]
async fn delete_succeeds_only_if_an_unknown_attempt_may_have_removed_the_topic() {
    let node = Mock::start(|_, count| match count {
        0 => Reply::Disconnect,
        _ => Reply::problem(404, "no"),
    })
    .await;
    node.client().delete_topic("t").await.expect("deleted by the first attempt");
    let error = node.client().delete_topic("t").await.expect_err("no such topic");
    assert_eq!(error.status(), Some(404));
}

#[tokio::test]
async fn update_sends_only_the_given_settings() {
    let node = Mock::start(|_, _| {
        Reply::json(json!({
            "partitions": 2, "replication": 3, "min_in_sync": null, "durability": "fsync",
            "retention": null, "ttl": 1.5, "compaction": false, "routing": "range",
            "auto_split": true,
        }))
    })
    .await;
    let ttl = Some(Duration::from_millis(1500));
    let settings = TopicSettings::new().retention(None).ttl(ttl).set("auto_split", true);
    let config = node.client().update_topic("t", settings).await.expect("updated");
    assert_eq!((config.retention, config.ttl), (None, ttl));
    assert_eq!(config.other["auto_split"], true);
    let request = &node.requests()[0];
    assert_eq!(request.line, "PATCH /topics/t");
    assert_eq!(request.json(), json!({"retention": null, "ttl": "1500ms", "auto_split": true}));
}

#[tokio::test]
async fn invalid_settings_are_rejected_without_a_request_or_a_secret() {
    let node = Mock::start(|_, _| topic_list()).await;
    let builder = || Client::builder([&node.url]);
    let not_pem = concat!(env!("CARGO_MANIFEST_DIR"), "/LICENSE");
    let client = node.client();
    let errors = [
        Client::new([""; 0]).err(),
        Client::new(["hush"]).err(),
        Client::new([node.url.replace("//", "//user:hush@")]).err(),
        Client::new([format!("{}/?token=hush", node.url)]).err(),
        builder().token("hush\nhush").build().err(),
        builder().token("").build().err(),
        builder().ca_file("").build().err(),
        builder().request_timeout(Duration::ZERO).build().err(),
        builder().ca_file(not_pem).build().err(),
        builder().ca_file(format!("{not_pem}.missing")).build().err(),
        builder().client_certificate(not_pem, not_pem).build().err(),
        client.delete_topic("").await.err(),
        client.delete_topic("..").await.err(),
        client.producer().max_in_flight(5).build().err(),
        client.producer().batch_messages(0).build().err(),
        client.producer().delivery_timeout(Duration::from_secs(101)).build().err(),
        client.producer().linger(Duration::MAX).build().err(),
        builder().token("hush").token_provider(std::future::pending).build().err(),
        client.group("g").concurrency(0).subscribe().await.err(),
        client.group("g").retry_delay(Duration::MAX).subscribe().await.err(),
        client.group("").subscribe().await.err(),
        client.group("g").pull_messages(1_001).subscribe().await.err(),
        client.subscription("s").instance_id("i").subscribe().await.err(),
    ];
    for (case, error) in errors.into_iter().enumerate() {
        assert!(matches!(&error, Some(Error::Invalid(it)) if !it.contains("hush")), "{case}");
    }
    assert!(node.requests().is_empty());
}

#[test]
fn debug_output_has_no_token_or_payload() {
    let builder = Client::builder(["http://127.0.0.1:9070"]).token("hush");
    let message = Message::new("t", "hush").key("hush").header("name", "hush");
    let text = format!("{builder:?} {message:?}") + &format!("{:?}", builder.build());
    assert!(text.contains("127.0.0.1") && !text.contains("hush"), "{text}");
}

#[tokio::test]
async fn handles_and_futures_can_move_between_threads() {
    fn can_share<T: Send + Sync>(_: &T) {}
    fn can_move<T: Send>(value: T) -> T {
        value
    }
    async fn use_all(producer: Producer, consumer: Consumer) -> Result<(), Error> {
        let _ = (producer.publish(Message::new("t", "")).await, producer.close().await);
        let delivery: Delivery = consumer.receive().await?;
        can_share(&(&producer, &consumer, delivery));
        consumer.flush().await?;
        consumer.close().await
    }
    let node = Mock::start(|_, _| Reply::problem(403, "no")).await;
    let client = node.client();
    let work =
        async { use_all(client.producer().build()?, client.group("g").subscribe().await?).await };
    assert_eq!(can_move(work).await.expect_err("denied").status(), Some(403));
}

#[tokio::test]
async fn create_updates_an_existing_topic() {
    let node = Mock::start(|_, count| Reply::problem([412, 422][count], "no")).await;
    let result = node.client().create_topic("t", TopicSettings::new().partitions(2)).await;
    assert_eq!(result.expect_err("the answer to the update").status(), Some(422));
    let lines: Vec<String> = node.requests().into_iter().map(|request| request.line).collect();
    assert_eq!(lines, ["PUT /topics/t", "PATCH /topics/t"]);
    assert_eq!(node.requests()[0].headers["if-none-match"], "*");
}

#[tokio::test]
async fn provided_token_is_retried_replaced_and_cached() {
    let node =
        Mock::start(|_, count| if count == 0 { Reply::problem(401, "no") } else { topic_list() })
            .await;
    let calls = AtomicUsize::new(0);
    let builder = Client::builder([&node.url]).token_provider(move || {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        async move { if call == 0 { Err("no vault".into()) } else { Ok(call.to_string()) } }
    });
    let client = builder.build().expect("valid settings");
    for _ in 0..2 {
        soon(client.list_topics()).await.expect("the list");
    }
    let sent: Vec<_> =
        node.requests().iter().map(|it| it.headers["authorization"].clone()).collect();
    assert_eq!(sent, ["Bearer 1", "Bearer 2", "Bearer 2"]);
}
