//! `sprawlctl subscribe`: prints messages, then acknowledges them, until it is interrupted.

mod member;
mod plain;
mod printer;
mod unknown_topics;

use anyhow::Context as _;
use clap::Args;
use serde_json::{Value, json};
use sprawl_core::ids::SubscriptionId;
use tokio::signal::unix::{SignalKind, signal};

use crate::client::Client;
use crate::decode::DecodeOption;
use crate::envelope::DecryptionOptions;
use crate::output::Format;
use crate::{random, spellings, subscriptions, values};
use member::Member;
use printer::Printer;

/// The arguments of `subscribe`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// A topic; repeat the flag for more. Optional for a group that exists
    #[arg(short, long = "topic")]
    #[arg(required_unless_present_any = ["group", spellings::POSITIONAL_TOPIC])]
    topics: Vec<String>,
    /// The subscription id; an existing subscription resumes where it stopped. Defaults to a new id
    #[arg(long, conflicts_with_all = ["group", "instance_id", "session_timeout"])]
    id: Option<String>,
    /// Delete the subscription when the command ends; its topics must exist
    #[arg(long, conflicts_with_all = ["id", "group", "instance_id", "session_timeout"])]
    temporary: bool,
    /// Receive only matching messages, such as {"headers":{"region":"eu"}}
    #[arg(long, value_name = "JSON", value_parser = subscriptions::filter)]
    filter: Option<Value>,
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
    let node = client.retrying();
    for problem in unknown_topics::describe(&client, &arguments.topics).await {
        // Subscribing creates the topic, which would stay behind.
        anyhow::ensure!(!arguments.temporary, "{problem}");
        printer.warn_at_start(problem);
    }
    let Some(group) = arguments.group.clone() else {
        let id = arguments.id.clone().map_or_else(random::id, Ok)?;
        let work = plain::follow(&node, &id, &arguments, &mut printer);
        let work = until(SignalKind::interrupt(), work);
        if arguments.temporary {
            let ended = until(SignalKind::hangup(), until(SignalKind::terminate(), work)).await;
            client.clean_up(std::iter::once(format!("/subscriptions/{id}"))).await;
            ended?;
        } else {
            work.await?;
        }
        return Ok(printer.accepted_all());
    };
    let join = values::object([
        ("group", Some(json!(group))),
        ("topics", (!arguments.topics.is_empty()).then(|| arguments.topics.into())),
        ("from", Some(arguments.from.into())),
        ("filter", arguments.filter),
        ("instance_id", arguments.instance_id.map(Value::from)),
        ("session_timeout", arguments.session_timeout),
    ]);
    let mut member = Member::new(group, Value::Object(join));
    // Service managers stop a process with SIGTERM, after which a member must leave too.
    let work = until(SignalKind::interrupt(), member.follow(&node, &mut printer));
    let ended = until(SignalKind::terminate(), work).await;
    member.leave(&client, &mut printer).await;
    ended.map(|()| printer.accepted_all())
}

/// Runs `work` until it ends or a signal arrives.
async fn until(
    kind: SignalKind,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut stop = signal(kind).context("cannot install a signal handler")?;
    tokio::select! {
        biased;
        _ = stop.recv() => Ok(()),
        ended = work => ended,
    }
}
