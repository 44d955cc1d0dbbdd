//! The conformance driver: `driver COMMAND JSON`. `clients/README.md` describes the commands.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use sprawl_client::{
    BoxError, Client, Compression, Consumer, Error, Keyring, Message, PendingReceipt, Producer,
    PublishError, ReceivedMessage, Start, SubscriptionSettings, TopicSettings, TraceContext,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

/// The number of outcomes for which `produce` waits at once.
const PENDING_MAX: usize = 1 << 15;

type Outcome<T = ()> = Result<T, BoxError>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Options {
    nodes: Vec<String>,
    topic: String,
    token: Option<String>,
    ca_cert: Option<String>,
    client_cert: Option<String>,
    client_key: Option<String>,
    keyring: Option<String>,
    compression: Option<String>,
    group: Option<String>,
    subscription: String,
    traceparent: Option<String>,
    partitions: u32,
    count: usize,
    keys: usize,
    rate: f64,
    deliver_at: Option<u64>,
    ack_wait: Option<f64>,
    hold: f64,
    seconds: f64,
    tokens: Vec<String>,
    close_timeout: Option<f64>,
    max_deliver: Option<u32>,
    backoff: Option<Vec<f64>>,
    update_existing: bool,
    seek: Option<u64>,
    session_timeout: Option<f64>,
    concurrency: Option<usize>,
    retry_delay: Option<f64>,
    handler: String,
    payload: String,
}

struct Driver {
    options: Options,
    client: Client,
    keyring: Option<Keyring>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    let error: &(dyn std::error::Error + 'static) = error.as_ref();
    for cause in std::iter::successors(Some(error), |&error| error.source()) {
        eprintln!("{cause}");
        if let Some(Error::Close(it)) = cause.downcast_ref() {
            println!("{}", json!({"unsent": it.unsent, "unsettled": it.unsettled}));
        }
    }
    ExitCode::FAILURE
}

async fn run() -> Outcome {
    const USAGE: &str = "usage: driver COMMAND JSON";
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [command, options] = arguments.as_slice() else { return Err(USAGE.into()) };
    let driver = Driver::new(serde_json::from_str(options)?)?;
    match command.as_str() {
        "admin" => driver.admin().await,
        "produce" => driver.produce().await,
        "unobserved" => driver.unobserved().await,
        "consume" => driver.consume().await,
        "work" => driver.work().await,
        "manage" => driver.manage().await,
        "bench" => driver.bench().await,
        _ => Err(USAGE.into()),
    }
}

impl Driver {
    fn new(options: Options) -> Outcome<Self> {
        let mut builder = Client::builder(&options.nodes);
        if let Some(token) = &options.token {
            builder = builder.token(token);
        }
        if !options.tokens.is_empty() {
            let tokens = options.tokens.clone();
            let calls = AtomicUsize::new(0);
            builder = builder.token_provider(move || {
                let index = calls.fetch_add(1, Ordering::Relaxed).min(tokens.len() - 1);
                std::future::ready(Ok(tokens[index].clone()))
            });
        }
        if let Some(seconds) = options.close_timeout {
            builder = builder.close_timeout(Duration::from_secs_f64(seconds));
        }
        builder = match options.compression.as_deref() {
            None => builder,
            Some("gzip") => builder.compression(Compression::Gzip),
            Some("zstd") => builder.compression(Compression::Zstd),
            Some(other) => return Err(format!("unknown compression {other:?}").into()),
        };
        if let Some(path) = &options.ca_cert {
            builder = builder.ca_file(path);
        }
        if let (Some(certificate), Some(key)) = (&options.client_cert, &options.client_key) {
            builder = builder.client_certificate(certificate, key);
        }
        let keyring = options.keyring.as_ref().map(Keyring::load).transpose()?;
        Ok(Self { client: builder.build()?, keyring, options })
    }

    async fn admin(&self) -> Outcome {
        let client = &self.client;
        let Options { topic, partitions, .. } = &self.options;
        let temporary = format!("{topic}.temporary");
        for name in [topic, &temporary] {
            client.create_topic(name, TopicSettings::new().partitions(*partitions)).await?;
        }
        let described = client.describe_topic(topic).await?;
        assert_eq!(described.config.partitions, *partitions);
        assert_eq!(described.partitions.len(), *partitions as usize);
        let retention = Some(Duration::from_secs(3600));
        let update = TopicSettings::new().retention(retention);
        let updated = client.update_topic(&temporary, update).await?;
        assert_eq!((updated.retention, updated.partitions), (retention, *partitions));
        client.delete_topic(&temporary).await?;
        let names: Vec<_> = client.list_topics().await?.into_iter().map(|it| it.name).collect();
        assert!(names.contains(topic) && !names.contains(&temporary), "{names:?}");
        println!("{}", json!({"topic": topic, "partitions": partitions}));
        Ok(())
    }

    async fn produce(&self) -> Outcome {
        let producer = self.producer()?;
        let Options { topic, count, keys, rate, .. } = &self.options;
        let (sender, receiver) = mpsc::channel(PENDING_MAX);
        let printer = tokio::spawn(print_outcomes(receiver));
        let began = Instant::now();
        for index in 0..*count {
            if *rate > 0.0 {
                sleep_until(began + Duration::from_secs_f64(index as f64 / rate)).await;
            }
            let key = index.checked_rem(*keys).map(|key| format!("k{key}")).unwrap_or_default();
            let mut message = Message::new(topic, index.to_string()).key(key);
            if let Some(seconds) = self.options.deliver_at {
                message = message.deliver_at(UNIX_EPOCH + Duration::from_secs(seconds));
            }
            sender.send(producer.send(message).await?).await?;
        }
        drop(sender);
        let closed = producer.close().await;
        printer.await?;
        Ok(closed?)
    }

    async fn unobserved(&self) -> Outcome {
        let is_reported = |result: Result<(), PublishError>| {
            matches!(result, Err(PublishError::NotStored { .. }))
        };
        let message = || Message::new(&self.options.topic, self.options.payload.clone());
        let producer = self.producer()?;
        drop(producer.send(message()).await?);
        let flush = is_reported(producer.flush().await);
        let second_flush = is_reported(producer.flush().await);
        drop(producer.send(message()).await?);
        let close = is_reported(producer.close().await);
        println!("{}", json!({"flush": flush, "second_flush": second_flush, "close": close}));
        Ok(())
    }

    async fn manage(&self) -> Outcome {
        let Options { topic, partitions, subscription, max_deliver, seek, .. } = &self.options;
        self.client.create_topic(topic, TopicSettings::new().partitions(*partitions)).await?;
        let settings =
            SubscriptionSettings::new().max_deliver(max_deliver.ok_or("no max_deliver")?);
        self.client.update_subscription(subscription, settings).await?;
        Ok(self.client.seek(subscription, Start::Offset(seek.ok_or("no seek")?)).await?)
    }

    async fn work(&self) -> Outcome {
        let consumer = self.consumer().await?;
        let http = plain_http_client()?;
        let (sender, end_of_input) = oneshot::channel();
        std::thread::spawn(|| {
            sender.send(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()))
        });
        let close = async {
            let _ = end_of_input.await;
            consumer.close().await
        };
        let run = consumer.run(|message| {
            let it = describe(&message);
            let call =
                json!({"key": it["key"], "payload": it["payload"], "attempt": it["attempt"]});
            let request = http.post(&self.options.handler).body(call.to_string());
            async move {
                let response = request.send().await?;
                if response.status() == 200 { Ok(()) } else { Err(response.text().await?.into()) }
            }
        });
        tokio::try_join!(run, close)?;
        Ok(())
    }

    async fn consumer(&self) -> Outcome<Consumer> {
        let mut builder = match &self.options.group {
            Some(group) => self.client.group(group),
            None => self.client.subscription(&self.options.subscription),
        };
        if let Some(seconds) = self.options.ack_wait {
            builder = builder.ack_wait(Duration::from_secs_f64(seconds));
        }
        if let Some(keyring) = &self.keyring {
            builder = builder.keyring(keyring.clone());
        }
        if let Some(seconds) = self.options.session_timeout {
            builder = builder.session_timeout(Duration::from_secs_f64(seconds));
        }
        if let Some(seconds) = self.options.retry_delay {
            builder = builder.retry_delay(Duration::from_secs_f64(seconds));
        }
        if let Some(delays) = &self.options.backoff {
            builder = builder.backoff(delays.iter().copied().map(Duration::from_secs_f64));
        }
        if let Some(count) = self.options.max_deliver {
            builder = builder.max_deliver(count);
        }
        if let Some(count) = self.options.concurrency {
            builder = builder.concurrency(count);
        }
        let builder = builder
            .topics([&self.options.topic])
            .start(Start::Earliest)
            .update_existing(self.options.update_existing)
            .poll_wait(Duration::from_millis(200));
        Ok(builder.subscribe().await?)
    }

    async fn consume(&self) -> Outcome {
        let consumer = self.consumer().await?;
        let received = self.receive_all(&consumer).await;
        consumer.close().await?;
        received
    }

    async fn receive_all(&self, consumer: &Consumer) -> Outcome {
        let mut seen = BTreeSet::new();
        while seen.len() < self.options.count {
            let delivery = consumer.receive().await?;
            println!("{}", describe(&delivery));
            if self.options.hold > 0.0 {
                sleep(Duration::from_secs_f64(self.options.hold)).await;
            }
            seen.insert((delivery.partition, delivery.offset));
            delivery.ack()?;
        }
        if let Some(offset) = self.options.seek {
            consumer.seek(Start::Offset(offset)).await?;
            let delivery = consumer.receive().await?;
            println!("{}", describe(&delivery));
            delivery.ack()?;
        }
        Ok(())
    }

    async fn bench(&self) -> Outcome {
        let producer = self.producer()?;
        let payload: Bytes = (b'a'..=b'z').cycle().take(1024).collect();
        let began = Instant::now();
        let mut messages = 0_u64;
        while began.elapsed().as_secs_f64() < self.options.seconds {
            producer.send(Message::new(&self.options.topic, payload.clone())).await?;
            messages += 1;
        }
        // Close succeeds only if every message was acknowledged.
        producer.close().await?;
        println!("{}", json!({"messages": messages, "seconds": began.elapsed().as_secs_f64()}));
        Ok(())
    }

    fn producer(&self) -> Outcome<Producer> {
        let traceparent = self.options.traceparent.clone();
        let context = traceparent.map(|traceparent| TraceContext { traceparent, tracestate: None });
        let mut builder = self.client.producer().trace(move || context.clone());
        if let Some(keyring) = &self.keyring {
            builder = builder.keyring(keyring.clone());
        }
        Ok(builder.build()?)
    }
}

fn plain_http_client() -> Outcome<reqwest::Client> {
    #[expect(deprecated, reason = "reqwest needs a provider, although this client uses no TLS")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    Ok(reqwest::Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .pool_max_idle_per_host(0)
        .build()?)
}

async fn print_outcomes(mut pending: mpsc::Receiver<PendingReceipt>) {
    for index in 0_u64.. {
        let Some(receipt) = pending.recv().await else { return };
        let mut line = match receipt.await.inspect_err(|it| eprintln!("{it}: {}", it.cause())) {
            Ok(it) => json!({"id": it.id, "partition": it.partition, "offset": it.offset}),
            Err(PublishError::NotStored { .. }) => json!({"error": "not_stored"}),
            Err(PublishError::OutcomeUnknown { .. }) => json!({"error": "unknown"}),
        };
        line["index"] = index.into();
        println!("{line}");
    }
}

fn describe(message: &ReceivedMessage) -> Value {
    let ReceivedMessage { partition, offset, attempt, .. } = message;
    let Ok(payload) = message.payload() else {
        return json!({"partition": partition, "offset": offset, "error": "decryption"});
    };
    json!({
        "partition": partition,
        "offset": offset,
        "attempt": attempt,
        "key": message.key.as_deref().map(String::from_utf8_lossy),
        "payload": (!message.has_null_payload()).then(|| String::from_utf8_lossy(payload)),
        "traceparent": message.trace_context().map(|context| context.traceparent),
    })
}
