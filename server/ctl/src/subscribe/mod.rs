//! `sprawlctl subscribe`: prints messages, then acknowledges them, until it is interrupted.

mod member;
mod printer;

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::ids::SubscriptionId;
use tokio::signal::unix::{SignalKind, signal};

use crate::client::{Client, RetryingClient};
use crate::decode::DecodeOption;
use crate::envelope::DecryptionOptions;
use crate::output::Format;
use crate::{random, values};
use member::Member;
use printer::Printer;

/// The time for which a failed request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of `subscribe`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// A topic; repeat the flag for more. Optional for a group that exists
    #[arg(short, long = "topic", required_unless_present = "group")]
    topics: Vec<String>,
    /// The subscription id; an existing subscription resumes where it stopped. Defaults to a new id
    #[arg(long, conflicts_with_all = ["group", "instance_id", "session_timeout"])]
    id: Option<String>,
    /// Join this consumer group, which is created if it does not exist
    #[arg(short, long)]
    group: Option<SubscriptionId>,
    /// Join as a static member, which takes over the partitions of the member with the same id
    #[arg(long, value_name = "ID", requires = "group")]
    instance_id: Option<String>,
    /// The time without a request after which the group removes this member
    #[arg(long, value_name = "DURATION", value_parser = values::seconds, requires = "group")]
    session_timeout: Option<Value>,
    /// The start position of a new subscription or group: latest, earliest, or an offset
    #[arg(long, default_value = "latest")]
    from: String,
    /// Stop after this many messages
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Print the payload alone, or the whole message as JSON
    #[arg(short, long, value_enum, ignore_case = true)]
    format: Option<Format>,
    #[command(flatten)]
    decryption: DecryptionOptions,
    #[command(flatten)]
    decode: DecodeOption,
}

/// Subscribes and prints messages. Ends after an interrupt or after `--max` messages, and
/// returns whether all could be decrypted.
pub(crate) async fn subscribe(
    client: Client,
    arguments: Arguments,
    output: Format,
) -> anyhow::Result<bool> {
    let decryptor = arguments.decryption.load()?;
    let format = arguments.format.unwrap_or(output);
    let mut printer = Printer::new(format, arguments.max, decryptor, arguments.decode);
    let node = client.with_retries(RETRY_TIMEOUT);
    let Some(group) = arguments.group.clone() else {
        until_interrupted(follow(&node, &arguments, &mut printer)).await?;
        return Ok(printer.accepted_all());
    };
    let join = values::object([
        ("group", Some(json!(group))),
        ("topics", (!arguments.topics.is_empty()).then(|| arguments.topics.into())),
        ("from", Some(arguments.from.into())),
        ("instance_id", arguments.instance_id.map(Value::from)),
        ("session_timeout", arguments.session_timeout),
    ]);
    let mut member = Member::new(group, Value::Object(join));
    // Service managers stop a process with SIGTERM, after which a member must leave too.
    let mut terminate =
        signal(SignalKind::terminate()).context("cannot install a signal handler")?;
    let ended = tokio::select! {
        biased;
        _ = terminate.recv() => Ok(()),
        ended = until_interrupted(member.follow(&node, &mut printer)) => ended,
    };
    member.leave(&client, &mut printer).await;
    ended.map(|()| printer.accepted_all())
}

async fn until_interrupted(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => {
            interrupted.context("cannot install a signal handler")
        }
        ended = work => ended,
    }
}

/// Creates or resumes a plain subscription, and prints its messages.
async fn follow(
    node: &RetryingClient,
    arguments: &Arguments,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let id = match &arguments.id {
        Some(id) => id.clone(),
        None => random::id()?,
    };
    let mut body = json!({ "topics": arguments.topics, "id": id, "from": arguments.from });
    // An existing subscription keeps its filter only if the request repeats it.
    if arguments.id.is_some()
        && let path = format!("/subscriptions/{id}")
        && let Some(existing) = node.find(&path).await?
    {
        body["filter"] = existing["filter"].clone();
    }
    node.request(Method::POST, "/subscribe", Some(&body), Duration::ZERO).await?;
    if arguments.id.is_none() {
        eprintln!("sprawlctl: created subscription {id}; resume it later with --id {id}");
    }
    printer.follow(node, &id).await
}
