//! Clients that append atomic batches. A writer retries, skips ahead, repeats old batches, and
//! starts new epochs while a batch is still in doubt.

use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Command, CommandResponse};
use sprawl_core::broker::log::{AppendOptions, Message, WriterSequence};
use sprawl_core::cluster::metadata::Partition;
use sprawl_core::error::{AppendError, Refused};
use sprawl_core::ids::{Offset, Source};

use super::client::Client;
use crate::invariants::groups::{BATCH_TOPIC, BatchTag};
use crate::invariants::wording;

/// Payload size in a large batch. Three such messages exceed one replication message.
const LARGE_BYTES: usize = 400 << 10;
/// A large batch is every tenth of a client's first epoch, from the third on.
const LARGE_INTERVAL: u64 = 10;
/// A TTL that outlasts every run and every clock jump.
const LONG_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The header that carries a message's TTL to another node at feature level 10, in seconds.
const TTL_HEADER: &str = "mqtt-message-expiry";

/// The batches of one client. A batch depends only on its epoch and number, so a retry repeats it.
struct Batches {
    client: u64,
    large: u64,
    mixes_ttls: bool,
}

impl Batches {
    /// Returns the identity of batch `number`. The batches have 1, 2, 4, 1, 2, 4… messages.
    fn tag(&self, epoch: u64, number: u64) -> BatchTag {
        let count = 1 << (number % 3);
        BatchTag { client: self.client, epoch, sequence: number / 3 * 7 + count - 1, count }
    }

    fn is_large(&self, tag: BatchTag) -> bool {
        let round = tag.sequence / 7;
        let is_due = round.is_multiple_of(LARGE_INTERVAL) && round / LARGE_INTERVAL < self.large;
        tag.epoch <= 1 && tag.count == 4 && is_due
    }

    fn batch(&self, tag: BatchTag, expected_offset: Option<Offset>) -> AppendBatch {
        let bytes = if self.is_large(tag) { LARGE_BYTES } else { 150 };
        let message = |index: u64| Message {
            key: Some(tag.key(index).into()),
            headers: vec![("null".to_owned(), None)],
            payload: (index < 3).then(|| vec![index as u8; bytes].into()),
            ..Message::default()
        };
        let id = format!("w{}", self.client).parse().expect("the writer id is valid");
        let writer = WriterSequence { id, epoch: tag.epoch, sequence: tag.sequence };
        let mut batch = AppendBatch {
            writer: (tag.epoch > 0).then_some(writer),
            expected_offset,
            ..AppendBatch::new(Source(self.client), (0..tag.count).map(message).collect())
        };
        if self.mixes_ttls {
            let seconds = LONG_TTL.as_secs().to_string();
            batch.messages[0].headers.push((TTL_HEADER.to_owned(), Some(seconds.into())));
            batch.options = vec![AppendOptions::default(); batch.messages.len()];
            batch.options[0].ttl = Some(LONG_TTL);
        }
        batch
    }
}

impl Client {
    /// Appends until the workload drains. Without `is_writer`, each batch is sent once.
    pub(super) async fn append(mut self, is_writer: bool) {
        let batches = Batches {
            client: self.number,
            large: self.shared.plan.large_batches,
            mixes_ttls: self.shared.plan.mixes_ttls,
        };
        let mut epoch = u64::from(is_writer);
        let mut next = 0;
        let mut is_stored = false;
        // A writer ends with a stored batch, which shows that it is not stuck.
        while self.pause(self.shared.plan.pause_ms).await || !is_stored && !self.is_finished() {
            let Some(partition) = self.shared.partitions(BATCH_TOPIC).pop() else { continue };
            let (sent_epoch, number) = match self.rng.range(0, 19) {
                _ if !is_writer => (epoch, next),
                0 if next > 2 => {
                    epoch += 1;
                    next = 0;
                    (epoch, next)
                }
                1 if epoch > 1 => (epoch - 1, self.rng.range(0, 8)),
                2 | 3 => (epoch, next + 1),
                4 | 5 => (epoch, self.rng.range(next.saturating_sub(7), next)),
                _ => (epoch, next),
            };
            is_stored =
                self.send_batch(&partition, &batches, batches.tag(sent_epoch, number)).await;
            if sent_epoch == epoch && (is_stored || !is_writer) {
                next = next.max(number + 1);
            }
        }
    }

    /// Sends a batch once, checks the response, and returns whether the batch is stored.
    async fn send_batch(
        &mut self,
        partition: &Partition,
        batches: &Batches,
        tag: BatchTag,
    ) -> bool {
        let end = self.shared.checks.lock().logs.end(partition.id);
        let expected = (tag.epoch == 0 && self.rng.percent(30)).then_some(end);
        if batches.is_large(tag) {
            self.aim_fault(Some(partition.id), self.shared.plan.aimed_percent);
        }
        let (result, _) =
            self.command(partition, Command::Append(batches.batch(tag, expected))).await;
        self.log(&format!("{tag:?}: {result:?}"));
        let stored = self.shared.checks.lock().batches.offset(tag);
        let findings = &self.shared.findings;
        let detail = || {
            let place = stored.map(|offset| format!("stored at offset {offset}"));
            let place = wording::optional(place, "not stored");
            format!(
                "{tag} is {place}, and its append got an unexpected response: {}",
                wording::in_words(&result)
            )
        };
        match &result {
            Ok(CommandResponse::Appended(appended)) => {
                if stored != Some(appended.first) {
                    findings.violated("AckBindsContent", detail());
                } else if expected.is_some_and(|expected| expected != appended.first) {
                    findings.violated("StandsAsExpected", detail());
                }
                let event = if batches.is_large(tag) { "large batches" } else { "batches" };
                self.shared.count(event, usize::from(!appended.duplicate));
                return true;
            }
            Err(Some(Refused::Append(AppendError::SequencePassed { .. }))) if stored.is_none() => {
                findings.violated("WriterHasNoGap", detail());
            }
            Err(Some(Refused::Append(AppendError::SequencePassed { .. }))) => return true,
            Err(Some(_)) if tag.epoch == 0 && stored.is_some() => {
                findings.violated("RefusedMeansAbsent", detail());
            }
            Err(Some(Refused::Append(_))) => self.shared.count("batches refused", 1),
            Ok(_) | Err(_) => {}
        }
        false
    }
}
