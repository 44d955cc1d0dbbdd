//! Follows jobs, sinks and mirrors, which keep their positions outside of subscriptions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId, TopicName};
use sprawl_core::insight::warnings::{Progress, RetentionRisk, Stall};
use sprawl_core::time::WallTime;
use sprawl_server_service::cluster::node::StatsByPartition;
use sprawl_server_service::groups::commands::CONCURRENT_COMMANDS_MAX;
use sprawl_server_service::{Service, response};
use tokio::time::timeout;

use crate::positions::{Condition, Input, Reader};
use crate::retention::{RetentionShares, expiring};
use crate::warning::{Kind, Warning, roughly};

const READ_WAIT: Duration = Duration::from_secs(1);
/// The time after its latest progress for which a reader may be holding back other partitions, as
/// a join does, or a sink after a split.
const WORKING_TIME: Duration = Duration::from_secs(60);

/// The state of each reader, by its label.
#[derive(Default)]
pub(crate) struct Readers(BTreeMap<String, ReaderProgress>);

#[derive(Default)]
struct ReaderProgress {
    cursors: BTreeMap<PartitionId, Cursor>,
    moved_at: Option<Duration>,
}

#[derive(Default)]
struct Cursor {
    stall: Stall,
    risk: RetentionRisk,
    expiring: Option<Warning>,
    next: Offset,
    end: Offset,
    /// Whether a message has waited since the previous round, so that its age is worth a read.
    is_behind: bool,
    /// The position at the latest read, and the time at which its message was stored.
    oldest: Option<(Offset, WallTime)>,
    read_at: Duration,
}

impl Readers {
    /// Records the positions that are known, and returns the warnings of all.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        time: WallTime,
        view: &View,
        stats: &StatsByPartition,
        readers: &[Reader],
    ) -> Vec<Warning> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut warnings = Vec::new();
        for reader in readers {
            let mut one = earlier.remove(&reader.label()).unwrap_or_default();
            one.cursors.retain(|id, _| {
                view.partitions.contains_key(id)
                    && (reader.inputs.is_empty() || reader.inputs.contains_key(id))
            });
            for (&id, input) in &reader.inputs {
                match (*input, stats.get(&id).zip(view.partitions.get(&id))) {
                    (Input::Remote { next, end }, _) => {
                        one.observe(now, id, next, Offset(0), end);
                    }
                    (Input::Local(next), Some((stats, partition))) => {
                        let progress = one.observe(now, id, next, stats.start, stats.end);
                        let cursor = one.cursors.entry(id).or_default();
                        let config = &partition.config;
                        let mean = stats.bytes as f64 / stats.on_disk.max(1) as f64;
                        let bytes = mean * progress.waiting().min(stats.messages) as f64;
                        let by_size =
                            config.retention_bytes.map_or(0.0, |max| bytes / max.max(1) as f64);
                        let by_age = cursor.share_of_age(time, config.retention);
                        let left = cursor.risk.observe(now, progress, by_age.max(by_size));
                        cursor.expiring = left.map(|left| {
                            expiring(
                                &reader.label(),
                                &reader.remedy(),
                                &partition.topic,
                                partition.number,
                                progress,
                                RetentionShares { by_age, by_size },
                                left,
                            )
                        });
                    }
                    (Input::Local(_) | Input::Unknown, _) => {}
                }
            }
            let mut found = one.stalls(now, reader, |id| &view.partitions[&id].topic);
            found.extend(one.cursors.values().filter_map(|cursor| cursor.expiring.clone()));
            warnings
                .extend(found.into_iter().map(|it| Warning { reader: Some(reader.label()), ..it }));
            self.0.insert(reader.label(), one);
        }
        warnings
    }

    /// Reads the times of the oldest unread messages for the next round. Cursors take turns.
    pub(crate) async fn read_times(&mut self, service: &Service, now: Duration) {
        let mut due: Vec<(&PartitionId, &mut Cursor)> =
            self.0.values_mut().flat_map(|one| &mut one.cursors).collect();
        due.retain(|(_, one)| one.is_behind && one.oldest.is_none_or(|(at, _)| at != one.next));
        due.sort_by_key(|(_, one)| one.read_at);
        let mut reads = Vec::new();
        for (id, cursor) in due.into_iter().take(CONCURRENT_COMMANDS_MAX.normal()) {
            cursor.read_at = now;
            reads.push(cursor.read_time(service, *id));
        }
        join_all(reads).await;
    }
}

impl ReaderProgress {
    fn observe(
        &mut self,
        now: Duration,
        id: PartitionId,
        next: Offset,
        start: Offset,
        end: Offset,
    ) -> Progress {
        let cursor = self.cursors.entry(id).or_default();
        let next = next.max(start).min(end);
        cursor.is_behind = next < cursor.end;
        if !cursor.is_behind {
            cursor.oldest = None;
        }
        cursor.next = next;
        cursor.end = end;
        let progress = Progress::new(start.0..end.0, end.0 - next.0, 0);
        if cursor.stall.observe(now, progress) {
            self.moved_at = Some(now);
        }
        progress
    }

    /// Returns one warning for each topic in which the reader has stalled.
    fn stalls<'a>(
        &mut self,
        now: Duration,
        reader: &Reader,
        topic_of: impl Fn(PartitionId) -> &'a TopicName,
    ) -> Vec<Warning> {
        let is_working = self.moved_at.is_some_and(|at| now < at + WORKING_TIME + reader.linger);
        let cause = match reader.condition {
            Condition::Paused => {
                self.cursors.values_mut().for_each(|one| one.stall = Stall::default());
                return Vec::new();
            }
            Condition::Running if is_working => return Vec::new(),
            Condition::Running => {
                "it waits for its destination, another input or an open transaction"
            }
            Condition::Suspended => "its owner lacks a grant or a quota",
            Condition::Retrying => "it is retrying after an error",
            Condition::Failed => "it has failed",
            Condition::Unavailable => "it does not respond",
        };
        let mut topics: BTreeMap<&TopicName, (Duration, u64)> = BTreeMap::new();
        for (id, cursor) in &self.cursors {
            if let Some(quiet) = cursor.stall.overdue()
                && quiet > reader.linger + WORKING_TIME
            {
                let sum = topics.entry(topic_of(*id)).or_default();
                *sum = (sum.0.max(quiet), sum.1 + (cursor.end.0 - cursor.next.0));
            }
        }
        let warning = |(topic, (quiet, waiting)): (&TopicName, (Duration, u64))| {
            let summary = format!(
                "{} has made no progress for {} in topic {topic}, with a backlog of {waiting}",
                reader.label(),
                roughly(quiet),
            );
            let warning = Warning::new(Kind::ConsumerStalled, summary, cause, &reader.remedy());
            Warning { topic: Some(topic.clone()), ..warning }
        };
        topics.into_iter().map(warning).collect()
    }
}

impl Cursor {
    fn share_of_age(&self, time: WallTime, max: Option<Duration>) -> f64 {
        let age = self.oldest.map_or(0, |(_, stored)| time.0.saturating_sub(stored.0));
        let max = max.filter(|max| !max.is_zero());
        max.map_or(0.0, |max| Duration::from_millis(age).div_duration_f64(max))
    }

    async fn read_time(&mut self, service: &Service, id: PartitionId) {
        let view = service.view();
        let Some(of) = view.partitions.get(&id).filter(|it| it.config.retention.is_some()) else {
            return;
        };
        let topic = of.topic.clone();
        let partition = of.number;
        let from = FetchFrom::offset(self.next);
        let wait = Duration::ZERO;
        let request = Request::Fetch { topic, partition, from, count_max: 1, wait };
        if let Ok(answer) = timeout(READ_WAIT, service.request(request, wait)).await
            && let Ok(page) = response::fetched(answer)
        {
            let restored = view.settings.restore_time(&of.topic).unwrap_or_default();
            let stored = page.records.first().map(|first| first.header().time.max(restored));
            self.oldest = stored.map(|stored| (self.next, stored));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings after 200 s, in which partition 1 is stuck and 2 moves at `pace`.
    fn stalls(condition: Condition, linger: u64, pace: u64) -> Vec<Warning> {
        let name = "copy".to_owned();
        let linger = Duration::from_secs(linger);
        let reader = Reader { kind: "job", name, condition, linger, inputs: BTreeMap::new() };
        let mut one = ReaderProgress::default();
        let topic = "t".parse::<TopicName>().expect("a name");
        for round in 0..=20 {
            let now = Duration::from_secs(round * 10);
            one.observe(now, PartitionId(1), Offset(40), Offset(0), Offset(100));
            one.observe(now, PartitionId(2), Offset(round * pace), Offset(0), Offset(100));
        }
        one.stalls(Duration::from_secs(200), &reader, |_| &topic)
    }

    #[test]
    fn stall_counts_the_partitions_that_do_not_move() {
        assert!(stalls(Condition::Running, 0, 0)[0].summary.ends_with("t, with a backlog of 160"));
        let failed = stalls(Condition::Failed, 0, 1);
        assert!(failed[0].summary.ends_with("a backlog of 60"), "{failed:?}");
        assert_eq!(failed[0].cause, "it has failed");
    }

    #[test]
    fn intended_waits_are_not_stalls() {
        assert!(stalls(Condition::Paused, 0, 0).is_empty());
        assert!(stalls(Condition::Running, 300, 0).is_empty());
        assert!(stalls(Condition::Running, 0, 1).is_empty());
    }
}
