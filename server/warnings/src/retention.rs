//! Finds unread messages that retention will delete, in the partitions that this node leads.
//!
//! Each round estimates how close every backlog is to the topic's limits on age and size. The
//! estimate needs only the shards' status, because it assumes that messages are evenly spread over
//! the log. Where the age may matter, the round then reads the exact age of the oldest unread
//! message. `RetentionRisk` turns these samples into the time that is left, and `Expiry` notices
//! unread messages that have already been deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::command::CursorAction;
use sprawl_core::broker::status::{Backlog, PartitionStatus, ShardStatus};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Offset, PartitionId, SubscriptionId, TopicName};
use sprawl_core::insight::warnings::{Progress, RetentionRisk, SAMPLE_INTERVAL};
use sprawl_core::time::WallTime;
use sprawl_server_service::Service;
use sprawl_server_service::groups::offsets::{CursorKey, lag_time};

use crate::consumers::consumer_name;
use crate::expiry::Expiry;
use crate::warning::{Kind, Warning, roughly};

/// The share of a retention limit from which a cursor is followed.
const FOLLOWED_SHARE: f64 = 0.1;
/// The maximum number of cursors that a node follows. Those furthest behind come first.
const CURSORS_MAX: usize = 2_000;
const READ_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Retention(BTreeMap<(PartitionId, SubscriptionId), (RetentionRisk, Expiry)>);

/// The shares of a topic's two retention limits that a backlog has reached.
pub(crate) struct RetentionShares {
    pub(crate) by_age: f64,
    pub(crate) by_size: f64,
}

/// A cursor that may be near a retention limit.
struct Candidate {
    key: CursorKey,
    partition: PartitionId,
    progress: Progress,
    /// The start of the log.
    start: Offset,
    /// The next offset to read, if acknowledgements are in order.
    next: Offset,
    /// The shares of the two limits that its backlog takes, if messages are evenly spread.
    by_age: f64,
    by_size: f64,
    /// The limit on the age, if the exact age of the oldest unread message is worth a read.
    age_max: Option<Duration>,
}

impl Retention {
    pub(crate) async fn check(
        &mut self,
        service: &Service,
        now: Duration,
        shards: &[ShardStatus],
    ) -> Vec<Warning> {
        let view = service.view();
        let all = self.candidates(&view, shards, service.cluster_time());
        let keys: Vec<CursorKey> =
            all.iter().filter(|one| one.age_max.is_some()).map(|one| one.key.clone()).collect();
        let reports = service.groups().read_cursors(keys, CursorAction::Report, READ_WAIT).await;
        // Only this round's candidates are put back, which keeps the map within `CURSORS_MAX`.
        let mut earlier = std::mem::take(&mut self.0);
        let mut warnings = Vec::new();
        for mut one in all {
            let mut expires_in = None;
            if let Some(max) = one.age_max
                && let Ok(at) = reports.binary_search_by(|it| it.key.order().cmp(&one.key.order()))
                && let Ok(position) = &reports[at].position
            {
                let restored = view.settings.restore_time(&one.key.topic).unwrap_or_default();
                let since_restore = service.cluster_time().0.saturating_sub(restored.0);
                let age = lag_time(position).min(Duration::from_millis(since_restore));
                one.by_age = age.div_duration_f64(max);
                // A working consumer may read a younger message before the next round.
                expires_in = (age >= SAMPLE_INTERVAL).then(|| max.saturating_sub(age));
            }
            let key = (one.partition, one.key.subscription.id.clone());
            let (mut risk, mut expiry) = earlier.remove(&key).unwrap_or_default();
            let left = risk.observe(now, one.progress, one.share());
            warnings.extend(left.map(|left| one.warning(&view, left)));
            if expiry.observe(now, one.start, one.next, expires_in) && left != Some(Duration::ZERO)
            {
                warnings.push(one.loss(&view));
            }
            self.0.insert(key, (risk, expiry));
        }
        warnings
    }

    fn candidates(&self, view: &View, shards: &[ShardStatus], time: WallTime) -> Vec<Candidate> {
        let mut all: Vec<Candidate> = Vec::new();
        for status in shards.iter().flat_map(|shard| &shard.partitions).filter(|one| one.serving) {
            all.extend(status.backlogs.iter().filter_map(|one| {
                let known = self.0.get(&(status.partition, one.subscription.clone()));
                let is_pending = known.is_some_and(|(_, expiry)| expiry.is_pending());
                Candidate::new(view, status, one, time, is_pending)
            }));
        }
        all.sort_by(|one, other| other.share().total_cmp(&one.share()));
        all.truncate(CURSORS_MAX);
        all
    }
}

impl Candidate {
    fn new(
        view: &View,
        status: &PartitionStatus,
        backlog: &Backlog,
        time: WallTime,
        is_pending: bool,
    ) -> Option<Self> {
        let progress = Progress::new(status.start.0..status.end.0, backlog.pending, status.delayed);
        let config = &view.partitions.get(&status.partition)?.config;
        let retained = status.end.0.saturating_sub(status.start.0).max(1);
        let unread = progress.waiting() as f64 / retained as f64;
        let bytes = status.disk.bytes.max(status.archive.held.bytes + status.archive.waiting_bytes);
        let size = config.retention_bytes.map_or(0.0, |max| bytes as f64 / max.max(1) as f64);
        let oldest = status.disk.with(status.archive.held).oldest.unwrap_or(time);
        let oldest = oldest.max(view.settings.restore_time(&status.topic).unwrap_or_default());
        let span = Duration::from_millis(time.0.saturating_sub(oldest.0));
        let age_max = config.retention.filter(|max| !max.is_zero());
        let age = age_max.map_or(0.0, |max| span.div_duration_f64(max));
        // The disk may still hold messages that retention has deleted.
        let by_age = unread * age.min(1.0);
        let by_size = unread * size.min(1.0);
        if !is_pending && (progress.waiting() == 0 || age.max(by_size) < FOLLOWED_SHARE) {
            return None;
        }
        let key = CursorKey {
            subscription: view.subscriptions.get(&backlog.subscription)?.clone(),
            topic: status.topic.clone(),
            partition: status.number,
            partition_id: status.partition,
        };
        // The oldest unread message may be a delayed one, which retention keeps.
        let age_max = if age >= FOLLOWED_SHARE && status.delayed == 0 { age_max } else { None };
        let next = Offset(status.end.0.saturating_sub(backlog.pending));
        Some(Self {
            key,
            partition: status.partition,
            progress,
            start: status.start,
            next,
            by_age,
            by_size,
            age_max,
        })
    }

    fn share(&self) -> f64 {
        self.by_age.max(self.by_size)
    }

    fn warning(&self, view: &View, left: Duration) -> Warning {
        let CursorKey { subscription, topic, partition, .. } = &self.key;
        let name = consumer_name(view, &subscription.id);
        let action = "start or add consumers";
        let shares = RetentionShares { by_age: self.by_age, by_size: self.by_size };
        let warning = expiring(&name, action, topic, *partition, self.progress, shares, left);
        Warning { subscription: Some(subscription.id.clone()), ..warning }
    }

    fn loss(&self, view: &View) -> Warning {
        let CursorKey { subscription, topic, partition, .. } = &self.key;
        let name = consumer_name(view, &subscription.id);
        Warning {
            summary: format!(
                "retention deleted messages of topic {topic} that {name} had not read"
            ),
            cause: format!("they waited in partition {partition} for the whole retention time"),
            remedy: String::from("raise the topic's retention time, and start or add consumers"),
            ..self.warning(view, Duration::ZERO)
        }
    }
}

/// Describes a backlog that has reached these shares of the two retention limits.
pub(crate) fn expiring(
    name: &str,
    action: &str,
    topic: &TopicName,
    partition: u32,
    progress: Progress,
    shares: RetentionShares,
    left: Duration,
) -> Warning {
    let RetentionShares { by_age, by_size } = shares;
    let what = format!("messages of topic {topic} that {name} has not read");
    let summary = match left.is_zero() {
        true => format!("retention is deleting {what}"),
        false => format!("in about {}, retention will delete {what}", roughly(left)),
    };
    let limit = if by_size > by_age { "size" } else { "time" };
    let cause = format!(
        "its backlog of {} in partition {partition} is at {:.0} % of the retention {limit}",
        progress.waiting(),
        by_age.max(by_size).min(1.0) * 100.0,
    );
    let remedy = format!("raise the topic's retention {limit}, and {action}");
    Warning {
        topic: Some(topic.clone()),
        time_left: Some(left),
        ..Warning::new(Kind::UnreadExpiring, summary, cause.as_str(), remedy.as_str())
    }
}
