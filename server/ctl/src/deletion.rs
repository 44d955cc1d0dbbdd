//! Says how many messages a change of a topic will delete, and asks a user at a terminal first.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, ensure};
use clap::Args;
use serde_json::{Map, Value};
use sprawl_core::ids::TopicName;
use sprawl_core::time::WallTime;
use sprawl_server_formats::{duration, text};

use crate::client::{Client, RequestError};
use crate::{models, output};

/// The flag of the commands that delete messages.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Consent {
    /// Do not ask before deleting messages; only a terminal is ever asked
    #[arg(short, long)]
    yes: bool,
}

/// The messages of a topic that a change deletes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Deletion {
    /// Those of one partition or of all, below an offset or up to the end.
    Range { partition: Option<u32>, before: Option<u64> },
    /// Those that new settings do not retain.
    Retention { seconds: Option<f64>, bytes: Option<u64>, compacts: bool },
}

impl Consent {
    /// Fails if the user declines. Scripts are not asked, because they could not answer.
    pub(crate) fn ask(self) -> anyhow::Result<()> {
        if self.yes || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Ok(());
        }
        eprint!("Continue? [y/N] ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).context("cannot read standard input")?;
        let answer = answer.trim();
        let agrees = answer.eq_ignore_ascii_case("y") || text::boolean(answer) == Some(true);
        ensure!(agrees, "nothing was changed");
        Ok(())
    }
}

impl Deletion {
    /// Returns the deletion that an update of these settings may cause.
    pub(crate) fn of_settings(fields: &Map<String, Value>) -> Option<Self> {
        let seconds = fields.get("retention").and_then(Value::as_f64);
        let bytes = fields.get("retention_bytes").and_then(Value::as_u64);
        let compacts = fields.get("compaction").and_then(Value::as_bool) == Some(true);
        let may_delete = seconds.is_some() || bytes.is_some() || compacts;
        may_delete.then_some(Self::Retention { seconds, bytes, compacts })
    }

    /// Says on standard error how many messages will be deleted. Returns whether there may be any.
    pub(crate) async fn announce(self, client: &Client, topic: &TopicName) -> bool {
        let described = match client.get(&format!("/topics/{topic}")).await {
            Ok(described) => models::Topic::read(&described),
            // The change itself reports these failures.
            Err(RequestError::NotFound(_)) => return false,
            Err(_) if client.found_no_node() => return false,
            // A topic that cannot be read must still be deletable.
            Err(_) => models::Topic::default(),
        };
        let total = described.message_count.unwrap_or_default();
        let starts_compaction = matches!(self, Self::Retention { compacts: true, .. })
            && !models::TopicConfig::read(&described.config).compaction
            && total > 0;
        if starts_compaction {
            output::warn(&format!(
                "of the {total} messages in topic {topic}, compaction deletes all but the newest \
                 of each key"
            ));
        }
        let about = if matches!(self, Self::Range { before: None, .. }) { "" } else { "about " };
        output::warn(&match self.count(client, topic, &described).await {
            Some(0) => return starts_compaction,
            Some(count) => {
                format!("this deletes {about}{count} of {total} messages in topic {topic}")
            }
            None => format!("this may delete messages in topic {topic}, which cannot be counted"),
        });
        true
    }

    /// Returns `None` if an affected partition does not answer.
    async fn count(
        self,
        client: &Client,
        topic: &TopicName,
        described: &models::Topic,
    ) -> Option<u64> {
        let mut count = 0;
        for (number, partition) in (0_u32..).zip(described.partitions.as_ref()?) {
            if matches!(self, Self::Range { partition: Some(chosen), .. } if chosen != number) {
                continue;
            }
            if !partition.serving {
                return None;
            }
            let held = partition.message_count?;
            let start = partition.start_offset?;
            count += held.min(match self {
                Self::Range { before, .. } => before.unwrap_or(u64::MAX).saturating_sub(start),
                Self::Retention { seconds, bytes, .. } => {
                    let first_kept = match seconds {
                        Some(seconds) if held > 0 => {
                            offset_at_age(client, topic, number, seconds).await?
                        }
                        Some(_) | None => start,
                    };
                    let size = partition.bytes?;
                    let excess = size.saturating_sub(bytes.unwrap_or(u64::MAX));
                    let by_size = (held as f64 * excess as f64 / size.max(1) as f64).ceil() as u64;
                    by_size.max(first_kept.saturating_sub(start))
                }
            });
        }
        Some(count)
    }
}

/// Returns the offset of a partition's first message that is at most `seconds` old.
async fn offset_at_age(
    client: &Client,
    topic: &TopicName,
    partition: u32,
    seconds: f64,
) -> Option<u64> {
    let millis = duration::wall_now().0.saturating_sub((seconds * 1e3) as u64);
    let time = duration::rfc3339(WallTime(millis));
    let path = format!("/topics/{topic}/messages?partition={partition}&at={time}&max=1");
    let mut page = client.get(&path).await.ok()?;
    let messages = models::take_messages(&mut page).unwrap_or_default();
    let first = messages.first().and_then(|message| models::Message::read(message).offset);
    first.or(models::PagePosition::read(&page).next_offset)
}
