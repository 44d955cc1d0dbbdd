//! `sprawlctl publish`: publishes messages. Each keeps its id across retries, so that the node can
//! deduplicate it.

mod atomic;
mod batch;
mod dialect;
mod header;
mod numbers;
mod records;
mod table;

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use futures_util::stream::{self, BoxStream, Fuse};
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::{Map, Value};
use sprawl_server_formats::duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::coop;
use tokio::time::Instant;

use self::batch::BatchSize;
use crate::client::Client;
use crate::envelope::KeyringOption;
use crate::input_file::EncodingOption;
use crate::lines::{self, Lines};
use crate::output::{Format, plain};
use crate::{models, output, progress, random, values};

/// The most failures that are printed individually.
const FAILURES_PRINTED_MAX: u64 = 10;
/// The most requests in flight.
const PARALLEL_MAX: u64 = 1_000;
/// A batch ends at this many messages, or once its payloads reach this size.
const BATCH_MESSAGES_MAX: usize = 1_000;
const BATCH_BYTES: usize = 256 << 10;

/// The arguments of `publish`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The topic, which is created if it does not exist, except with --atomic
    #[arg(short, long)]
    topic: String,
    /// The payload; read from standard input if neither this nor --file is given
    #[arg(
        short = 'p',
        long,
        short_alias = 'm',
        conflicts_with = "file",
        allow_hyphen_values = true
    )]
    payload: Option<String>,
    /// The same as -p
    // The first position is the topic's; see `spellings`.
    #[arg(index = 2, value_name = "PAYLOAD", conflicts_with_all = ["payload", "file"])]
    #[arg(allow_negative_numbers = true)]
    positional_payload: Option<String>,
    /// Read the payload from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The total number of messages to publish
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// The number of requests in flight at once
    #[arg(
        short = 'P', long, default_value_t = 1,
        value_parser = clap::value_parser!(u64).range(1..=PARALLEL_MAX)
    )]
    parallel: u64,
    /// The minimum time between the starts of two publishes, such as 250ms
    #[arg(short, long, value_parser = duration::parse)]
    interval: Option<Duration>,
    /// The message key; messages with the same key stay in order
    #[arg(long)]
    key: Option<String>,
    /// Publish each non-blank line of the input as a separate message
    #[arg(long, conflicts_with = "count")]
    lines: bool,
    /// Publish each element of a JSON array, or each of several JSON values, as a separate message
    #[arg(long, group = "structured", conflicts_with_all = ["count", "lines"])]
    records: bool,
    /// Publish each row of a CSV file as a JSON object, with the names in its header
    #[arg(long, group = "structured", conflicts_with_all = ["count", "lines"])]
    csv: bool,
    #[command(flatten)]
    csv_options: table::CsvOptions,
    #[command(flatten)]
    encoding: EncodingOption,
    /// Take each message's key from this field of --records, or this column of --csv
    #[arg(long, visible_alias = "key-column", value_name = "NAME", requires = "structured")]
    #[arg(conflicts_with_all = ["key", "count", "lines"])]
    key_field: Option<String>,
    /// The message id, for deduplication; for several messages, ID-1, ID-2 and so on
    #[arg(long)]
    id: Option<String>,
    /// Stop delivering the message after this long, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    ttl: Option<Value>,
    /// Deliver the message to subscriptions only after this long
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    delay: Option<Value>,
    /// Deliver the message to subscriptions only from this time, such as 2030-01-31T09:00:00Z
    #[arg(long, value_name = "TIME", conflicts_with_all = ["delay", "atomic"])]
    deliver_at: Option<String>,
    /// The priority, from 0 to 9; higher is more urgent, and the default is 4
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=9))]
    priority: Option<u8>,
    /// A header; repeat the flag for more
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    headers: Vec<String>,
    /// Append all messages to one partition in one batch, which is stored whole or not at all
    #[arg(long, conflicts_with_all = ["parallel", "interval", "ttl", "delay", "priority"])]
    atomic: bool,
    /// The partition of an atomic batch, whatever its keys; defaults to 0
    #[arg(long, requires = "atomic")]
    partition: Option<u32>,
    /// Store an atomic batch only if its first message gets this offset
    #[arg(long, value_name = "OFFSET", requires = "atomic")]
    expected_offset: Option<u64>,
    /// Retry for this long; if given, also wait this long for a node to start listening
    #[arg(long, default_value = "30s", value_parser = duration::parse)]
    patience: Duration,
    #[command(flatten)]
    encryption: KeyringOption,
}

impl Arguments {
    /// Returns what the numbers of the items count, if the input is split.
    fn unit(&self) -> Option<&'static str> {
        if self.records { Some("record") } else { (self.lines || self.csv).then_some("line") }
    }
}

/// The part of the input that becomes one message.
struct Item {
    /// Its line number, or its position among the messages.
    number: u64,
    /// The key from `--key-field`.
    key: Option<String>,
    payload: Vec<u8>,
}

type Items = BoxStream<'static, anyhow::Result<Item>>;

/// Publishes the messages. Returns whether all of them were stored.
pub(crate) async fn publish(
    client: Client,
    mut arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    if let Some(payload) = arguments.positional_payload.take() {
        if payload.contains('.') && std::path::Path::new(&payload).is_file() {
            crate::output::warn(&format!(
                "publishing the text '{payload}'; for the contents of that file, use --file"
            ));
        }
        arguments.payload = Some(payload);
    }
    anyhow::ensure!(
        !arguments.encoding.is_given()
            || (arguments.unit().is_some() && arguments.payload.is_none()),
        "--encoding applies to a file or standard input with --csv, --lines or --records"
    );
    if arguments.atomic {
        return atomic::append(&client, &arguments, format).await;
    }
    // The future of each publish moves these references, and not the values.
    let client = &client;
    let arguments = &arguments;
    let template = &template(arguments)?;
    let payloads = payloads(arguments)?;
    let bar = progress::bar(arguments.count);
    let mut pace = arguments.interval.filter(|interval| !interval.is_zero()).map(|interval| {
        let mut next = Instant::now();
        move || {
            let start = next.max(Instant::now());
            next = start + interval;
            start
        }
    });
    let is_batched = arguments.unit().is_some() && pace.is_none();
    let batch_size = &BatchSize::new(if is_batched { BATCH_MESSAGES_MAX } else { 1 });
    let batches = stream::unfold(payloads.fuse(), |mut items| async move {
        let batch = next_batch(&mut items, batch_size.get()).await;
        (!batch.is_empty()).then_some((batch, items))
    });
    let requests = batches.map(|items| {
        let start = pace.as_mut().map(|pace| pace());
        async move {
            if let Some(start) = start {
                tokio::time::sleep_until(start).await;
            }
            let started = Instant::now();
            let results = publish_items(client, template, arguments, items).await;
            batch_size.record(results.len(), started.elapsed());
            stream::iter(results)
        }
    });
    let sent = requests.buffer_unordered(usize::try_from(arguments.parallel)?).flatten();
    let mut sent = std::pin::pin!(sent);
    let mut total = 0_u64;
    let mut failed = 0;
    while let Some(result) = sent.next().await {
        match result {
            Ok(response) => bar.suspend(|| print(&response, format))?,
            Err(error) if client.found_no_node() => {
                bar.finish_and_clear();
                return Err(error);
            }
            Err(error) => {
                failed += 1;
                if failed <= FAILURES_PRINTED_MAX {
                    bar.suspend(|| output::warn(&format!("{error:#}")));
                }
            }
        }
        total += 1;
        bar.inc(1);
    }
    bar.finish_and_clear();
    if total == 0 && arguments.lines {
        output::warn("the input has no lines; nothing was stored");
    }
    if failed > 1 {
        output::warn(&format!("{failed} of {total} messages were not confirmed as stored"));
    }
    Ok(failed == 0)
}

/// Waits for an item, and adds those that are ready, so that a slow stream is not held back.
async fn next_batch(items: &mut Fuse<Items>, count_max: usize) -> Vec<anyhow::Result<Item>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut next = items.next().await;
    while let Some(item) = next {
        bytes += item.as_ref().map_or(0, |item| item.payload.len());
        batch.push(item);
        if batch.len() == count_max || bytes >= BATCH_BYTES {
            break;
        }
        // Tokio would pretend that the channel is empty after a few items, to let other tasks run.
        next = coop::unconstrained(items.next()).now_or_never().flatten();
    }
    batch
}

/// Publishes the items of a batch, and returns a result for each.
async fn publish_items(
    client: &Client,
    template: &Value,
    arguments: &Arguments,
    items: Vec<anyhow::Result<Item>>,
) -> Vec<anyhow::Result<Value>> {
    let mut numbers = Vec::new();
    let mut messages = Vec::new();
    let mut unreadable = Vec::new();
    for item in items {
        match item.and_then(|item| Ok((item.number, message(template, arguments, item)?))) {
            Ok((number, message)) => {
                numbers.push(number);
                messages.push(message);
            }
            Err(error) => unreadable.push(Err(error)),
        }
    }
    let results = batch::publish(client, &messages, arguments.patience).await;
    let located = results.into_iter().zip(numbers).map(|(result, number)| match arguments.unit() {
        Some(unit) => result.with_context(|| format!("{unit} {number}")),
        None => result,
    });
    located.chain(unreadable).collect()
}

/// The fields that all messages share.
fn template(arguments: &Arguments) -> anyhow::Result<Value> {
    let mut headers = Map::new();
    for (number, header) in (1..).zip(&arguments.headers) {
        // The error does not repeat the text, which may be a credential.
        let pair = header.split_once(['=', ':']).filter(|(name, _)| !name.trim().is_empty());
        let (name, value) = pair.with_context(|| format!("--header {number} is not NAME=VALUE"))?;
        let value = if header[name.len()..].starts_with(':') { value.trim_start() } else { value };
        let is_new = headers.insert(name.trim().to_owned(), value.into()).is_none();
        anyhow::ensure!(is_new, "the header '{name}' is given twice");
    }
    Ok(Value::Object(values::object([
        ("topic", Some(arguments.topic.as_str().into())),
        ("key", arguments.key.as_deref().map(Value::from)),
        ("ttl", arguments.ttl.clone()),
        ("delay", arguments.delay.clone()),
        ("deliver_at", arguments.deliver_at.as_deref().map(Value::from)),
        ("priority", arguments.priority.map(Value::from)),
        ("headers", (!headers.is_empty()).then_some(Value::Object(headers))),
    ])))
}

fn message(template: &Value, arguments: &Arguments, item: Item) -> anyhow::Result<Value> {
    let Item { number, key, payload } = item;
    let mut message = template.clone();
    if let Some(key) = key {
        message["key"] = key.into();
    }
    message["id"] = Value::String(match &arguments.id {
        // Under one id, all messages but the first would be dropped as duplicates.
        Some(id) if arguments.unit().is_some() || arguments.count > 1 => {
            format!("{id}-{number}")
        }
        Some(id) => id.clone(),
        None => random::id()?,
    });
    match String::from_utf8(payload) {
        Ok(text) => message["payload"] = text.into(),
        Err(error) => message["payload_base64"] = STANDARD.encode(error.as_bytes()).into(),
    }
    Ok(message)
}

/// Returns the payloads to send, encrypted if there is a keyring. Retries reuse the envelope.
fn payloads(arguments: &Arguments) -> anyhow::Result<Items> {
    let Some(keyring) = arguments.encryption.load()? else { return plaintexts(arguments) };
    let shared_key = arguments.key.clone().unwrap_or_default();
    let encrypt = move |plaintext: anyhow::Result<Item>| -> anyhow::Result<Item> {
        let mut item = plaintext?;
        let key = item.key.as_ref().unwrap_or(&shared_key);
        item.payload = keyring.encrypt(&item.payload, key.as_bytes())?;
        Ok(item)
    };
    Ok(plaintexts(arguments)?.map(encrypt).boxed())
}

fn plaintexts(arguments: &Arguments) -> anyhow::Result<Items> {
    if arguments.records || arguments.csv {
        return Ok(stream::iter(records::read(arguments)?).map(Ok).boxed());
    }
    if !arguments.lines {
        let payload = payload(arguments)?;
        let copies = (1..=arguments.count)
            .map(move |number| Ok(Item { number, key: None, payload: payload.clone() }));
        return Ok(stream::iter(copies).boxed());
    }
    let input: Box<dyn io::Read + Send> = match (&arguments.payload, &arguments.file) {
        (Some(text), _) => Box::new(io::Cursor::new(text.clone())),
        (None, Some(file)) => {
            Box::new(open_text(file, arguments.encoding).with_context(|| read_error_context(file))?)
        }
        (None, None) => Box::new(io::stdin()),
    };
    Ok(read_lines(Lines::new(input, arguments.encoding)))
}

/// Reads up to one batch ahead, on a thread, because a read of standard input cannot be cancelled.
fn read_lines(input: Lines<Box<dyn io::Read + Send>>) -> Items {
    let (sender, mut receiver) = mpsc::channel(BATCH_MESSAGES_MAX);
    let room = Arc::new(Semaphore::new(BATCH_BYTES));
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        let mut has_warned = false;
        for line in input {
            if let Ok((number, text)) = &line
                && !has_warned
                && lines::starts_json_records(text)
            {
                has_warned = true;
                output::warn(&format!(
                    "line {number} looks like JSON that does not have one record per line; \
                     --records publishes each record as a message"
                ));
            }
            let is_last = line.is_err();
            let line =
                line.map(|(number, line)| Item { number, key: None, payload: line.into_bytes() });
            let bytes = line.as_ref().map_or(0, |item| item.payload.len().min(BATCH_BYTES));
            let permit = runtime.block_on(room.clone().acquire_many_owned(bytes as u32));
            if sender.blocking_send((line, permit)).is_err() || is_last {
                return;
            }
        }
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).map(|(line, _permit)| line).boxed()
}

/// Opens a file for `--lines`. Validates a regular file in full first, so that a bad line does not
/// leave it partly published.
fn open_text(path: &Path, encoding: EncodingOption) -> anyhow::Result<File> {
    let mut file = File::open(path)?;
    if !file.metadata()?.file_type().is_file() {
        return Ok(file);
    }
    Lines::new(&file, encoding).try_for_each(|line| line.map(drop))?;
    file.rewind()?;
    anyhow::ensure!(
        !lines::is_multiline_json(&file, encoding),
        "--lines would cut its JSON into fragments; use --records to publish each record"
    );
    file.rewind()?;
    Ok(file)
}

fn read_error_context(file: &Path) -> String {
    format!("cannot read the file {}", file.display())
}

fn payload(arguments: &Arguments) -> anyhow::Result<Vec<u8>> {
    if let Some(text) = &arguments.payload {
        return Ok(text.clone().into_bytes());
    }
    if let Some(file) = &arguments.file {
        return std::fs::read(file).with_context(|| read_error_context(file));
    }
    let mut stdin = io::stdin().lock();
    if stdin.is_terminal() {
        eprintln!("sprawlctl: type the payload, then press Ctrl-D");
    }
    let mut payload = Vec::new();
    stdin.read_to_end(&mut payload).context("cannot read standard input")?;
    Ok(payload)
}

fn print(response: &Value, format: Format) -> anyhow::Result<()> {
    match format {
        Format::Json => output::line(&response.to_string()),
        Format::Text => {
            let published = models::Published::read(response);
            let id = plain(&published.id);
            let partition = plain(&published.partition);
            let offset = plain(&published.offset);
            let note = if published.duplicate { " duplicate" } else { "" };
            output::line(&format!("{id} partition {partition} offset {offset}{note}"))
        }
    }
}
