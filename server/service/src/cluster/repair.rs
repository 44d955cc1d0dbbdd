//! The damage on this node's disk: its report, the scrubber, and the acceptance of a loss.

use std::ops::Range;
use std::time::Duration;

use sprawl_core::broker::integrity::{LostEntries, RepairCounters, ReplicaDamage};
use sprawl_core::error::Refused;
use sprawl_core::ids::{EntryIndex, TopicName};
use sprawl_io::scrubber::ScrubStatus;
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::node::query_shards;
use crate::authorization::Need;
use crate::{Caller, ServiceError};

/// The longest wait for the substitutes of a salvage to be durable.
const SALVAGE_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a node's replicas.
pub struct DamageReport {
    /// The damaged replicas, by topic and partition.
    pub replicas: Vec<ReplicaDamage>,
    /// The totals of the repairs since the start.
    pub repairs: RepairCounters,
    /// The progress of the scrubber.
    pub scrubber: ScrubStatus,
}

/// Formats entries as `7` or `7-9`, which is how an operator names a loss.
#[must_use]
pub fn name_entries(entries: &Range<EntryIndex>) -> String {
    name_range(entries.start.0..entries.end.0)
}

/// Describes what a run of lost entries held.
#[must_use]
pub fn describe_loss(lost: &LostEntries) -> String {
    let offsets = lost.offsets.start.0..lost.offsets.end.0;
    let entries = lost.entries.end.0 - lost.entries.start.0;
    let messages = offsets.end - offsets.start;
    // One pack may hold all the messages.
    let records = entries.saturating_sub(messages);
    let may_hide_records = (2..messages).contains(&entries);
    let parts = [
        (!offsets.is_empty()).then(|| format!("offsets {}", name_range(offsets))),
        (records > 0).then(|| format!("{records} control records")),
        may_hide_records.then(|| "possibly control records".to_owned()),
        (lost.compacted > 0).then(|| format!("{} compacted messages", lost.compacted)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn name_range(Range { start, end }: Range<u64>) -> String {
    if end == start + 1 { start.to_string() } else { format!("{start}-{}", end - 1) }
}

impl Cluster<'_> {
    /// Reports the damage that this node knows of.
    pub async fn damage_report(self, caller: &Caller) -> Result<DamageReport, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.damage().await
    }

    pub(crate) async fn damage(self) -> Result<DamageReport, ServiceError> {
        // In this order, the replicas include all that the scrubber has reported.
        let scrubber = self.service.node().scrubber().status();
        let (replicas, repairs) = query_shards(self.service.node().damage()).await?;
        Ok(DamageReport { replicas, repairs, scrubber })
    }

    /// Starts a pass of the scrubber, and returns the number of the request.
    pub fn scrub(self, caller: &Caller) -> Result<u64, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        Ok(self.service.node().scrubber().request_pass())
    }

    /// Accepts the loss of the named entries of a partition, and returns what they held.
    pub async fn salvage(
        self,
        caller: &Caller,
        (topic, number): (&TopicName, u32),
        entries: &str,
        is_dry_run: bool,
    ) -> Result<LostEntries, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        if self.service.view().partition_number(topic, number).is_none() {
            return Err(Refused::NoPartition(topic.clone(), number).into());
        }
        let conflict = |why: &str| ServiceError::Conflict(format!("{topic}/{number}: {why}"));
        let all = self.damage().await?.replicas;
        let replica = all.iter().find(|it| (&it.topic, it.number) == (topic, number));
        let replica = replica.ok_or_else(|| conflict("this node knows of no damage"))?;
        let mut lost = replica.lost.iter().filter(|it| name_entries(&it.entries) == entries);
        let lost = lost.next().ok_or_else(|| match replica.lost.first() {
            Some(first) => conflict(&format!(
                "these are not the lost entries; name one run of them, such as {}",
                name_entries(&first.entries)
            )),
            None if replica.entries == 0 => conflict(
                "the replica cannot be rebuilt from entries; it needs a snapshot from another \
                 replica, or a restore",
            ),
            None => conflict(
                "a copy may still exist; wait for the repair, and start or decommission the nodes \
                 of the other replicas",
            ),
        })?;
        if !is_dry_run {
            self.accept_loss(replica, lost).await?;
        }
        Ok(lost.clone())
    }

    /// Accepts every loss in this node's replicas of a topic. Returns whether there was any.
    pub(crate) async fn salvage_topic(self, topic: &TopicName) -> Result<bool, ServiceError> {
        let mut has_salvaged = false;
        while let Some(replica) = self
            .damage()
            .await?
            .replicas
            .iter()
            .find(|it| it.topic == *topic && !it.lost.is_empty())
        {
            self.accept_loss(replica, &replica.lost[0]).await?;
            has_salvaged = true;
        }
        Ok(has_salvaged)
    }

    async fn accept_loss(self, of: &ReplicaDamage, lost: &LostEntries) -> Result<(), ServiceError> {
        let partition = format!("{}/{}", of.topic, of.number);
        let entries = name_entries(&lost.entries);
        if !query_shards(self.service.node().accept_loss(of.partition, lost.entries.clone()))
            .await?
        {
            let detail = format!("the damage in {partition} has changed; list it again");
            return Err(ServiceError::Conflict(detail));
        }
        tracing::warn!(partition, entries, held = describe_loss(lost), "accepted a loss");
        let deadline = Instant::now() + SALVAGE_WAIT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let all = self.damage().await?.replicas;
            let is_done = |replica: &ReplicaDamage| {
                replica.entries < of.entries && !replica.lost.contains(lost)
            };
            if all.iter().filter(|replica| replica.partition == of.partition).all(is_done) {
                return Ok(());
            }
        }
        let detail =
            "the salvage has not finished yet; `sprawlctl store damage` shows what is left";
        Err(ServiceError::OutcomeUnknown(detail.to_owned()))
    }
}
