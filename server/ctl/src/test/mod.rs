//! `sprawlctl test`: an end-to-end check that each message is stored once, is read and delivered
//! unaltered, and is not redelivered after its acknowledgement.

mod log;
mod sample;
mod subscription;

use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};
use sprawl_server_formats::duration;

use crate::client::{Client, RetryingClient};
use crate::output::Format;
use crate::{output, random};
use log::Position;
use sample::Sample;

/// The most messages in one check.
const COUNT_MAX: u64 = 100_000;

/// The arguments of `test`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The number of messages to publish
    #[arg(
        short, long, default_value_t = 1_000,
        value_parser = clap::value_parser!(u64).range(1..=COUNT_MAX)
    )]
    count: u64,
    /// Retry a failed request, and wait for a missing message, for this long
    #[arg(long, default_value = "30s", value_parser = duration::parse)]
    patience: Duration,
    /// Watch for redeliveries for this long at the end; use a longer time for a slow node
    #[arg(long, default_value = "3s", value_parser = duration::parse)]
    silence: Duration,
}

/// The state of one end-to-end check, which runs on a temporary topic.
struct Check {
    node: RetryingClient,
    /// The topic; the subscription has the same name.
    name: String,
    samples: Vec<Sample>,
    silence: Duration,
    format: Format,
    steps: Vec<Value>,
}

/// Runs the check. Fails with an error that names the first lost, duplicated or altered message.
pub(crate) async fn test(
    client: Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let run = random::run_id()?;
    let name = format!("sprawlctl-test.{run}");
    let samples = sample::generate(&run, usize::try_from(arguments.count)?)?;
    let Arguments { patience, silence, .. } = arguments;
    let node = client.with_retries(patience);
    let steps = Vec::new();
    let mut check = Check { node, name, samples, silence, format, steps };
    let checked = check.run_steps().await;
    if format == Format::Json {
        let error = checked.as_ref().err().map(|error| format!("{error:#}"));
        let ok = error.is_none();
        let name = &check.name;
        let steps = &check.steps;
        let report = json!({ "ok": ok, "topic": name, "steps": steps, "error": error });
        output::line(&report.to_string())?;
    }
    checked?;
    // Only reached on success: after a failure, the topic and subscription stay for inspection.
    let name = &check.name;
    let created = [format!("/subscriptions/{name}"), format!("/topics/{name}")];
    client.clean_up(created.into_iter()).await;
    Ok(true)
}

impl Check {
    async fn run_steps(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        let positions = self.publish().await?;
        self.report_step("published, each acknowledged", positions.len(), began)?;

        let began = Instant::now();
        let again = self.publish_again(&positions).await?;
        self.report_step("published again, each known as a duplicate", again, began)?;

        let began = Instant::now();
        let read = self.read_back(&positions).await?;
        self.report_step("read back by offset, byte for byte", read, began)?;

        let began = Instant::now();
        let confirmed = self.receive(&positions).await?;
        self.report_step("received by a subscription and acknowledged", positions.len(), began)?;

        let began = Instant::now();
        let repeated = self.expect_no_redelivery(confirmed).await?;
        self.report_step("came again after that", repeated, began)?;
        if repeated > 0 {
            output::warn("a failover lost acknowledgements, which at-least-once delivery allows");
        }
        match self.format {
            Format::Text => output::line("no messages were lost, duplicated or altered"),
            Format::Json => Ok(()),
        }
    }

    fn report_step(&mut self, what: &str, messages: usize, began: Instant) -> anyhow::Result<()> {
        let seconds = began.elapsed().as_secs_f64();
        if self.format == Format::Text {
            output::line(&format!("ok  {seconds:6.2} s  {messages} messages {what}"))?;
        }
        self.steps.push(json!({ "messages": messages, "what": what, "seconds": seconds }));
        Ok(())
    }

    /// Fails with a one-line error that names the first of `messages`, unless the list is empty.
    fn ensure_none(
        &self,
        problem: &str,
        messages: &[(usize, Option<Position>)],
    ) -> anyhow::Result<()> {
        let Some((number, position)) = messages.first() else { return Ok(()) };
        let id = &self.samples[*number].id;
        let position = position.map(|position| format!(" ({position})")).unwrap_or_default();
        let more = match messages.len() - 1 {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        anyhow::bail!("{problem}: message {id}{position} of topic {}{more}", self.name)
    }
}
