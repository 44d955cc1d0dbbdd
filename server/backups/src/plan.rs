//! Chooses between a cluster's archive and its backups, for a restore that names no backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::broker::replication::RestorePoint;
use sprawl_core::cluster::backups::BackupName;
use sprawl_core::cluster::metadata::{View, is_own_topic};
use sprawl_core::ids::{ClusterId, Offset, TopicName};
use sprawl_core::time::WallTime;
use sprawl_io::archive::ArchiveClient;
use sprawl_io::archive::backups::unpack_entries;
use sprawl_server_formats::duration::rfc3339;
use sprawl_server_mirrors::Mirrors;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::{Instant, timeout};

use crate::Backups;
use crate::manifest::{PartitionCopy, Summary, TopicSummary};
use crate::repository::{REQUESTS_MAX, Repository, is_permanent};

/// The time for which a plan reads a later backup's messages. It warns of the topics that remain.
const CHUNK_READ_TIME: Duration = Duration::from_secs(60);

/// The backups that a restore uses. It takes all other topics from the archive.
#[derive(Default)]
pub struct RestoreSources {
    /// The cluster whose backups these are.
    pub cluster: Option<ClusterId>,
    /// Whether that cluster's archive can be restored here.
    pub has_archive: bool,
    /// The backup to restore as a whole, instead of anything else.
    pub whole: Option<BackupName>,
    /// The topics to take from backups.
    pub topics: BTreeMap<TopicName, BackupName>,
    /// The data that this restore is known to leave out.
    pub problems: Vec<String>,
}

/// A cluster's archive.
struct Archive<'a> {
    client: &'a ArchiveClient,
    view: View,
}

/// The way in which a topic's archive differs from a backup.
#[derive(Default)]
struct Difference {
    is_newer: bool,
    /// Whether the archive lacks the backup's oldest messages, or has another topic of that name.
    is_diminished: bool,
    /// Whether those messages were removed, rather than not archived yet.
    is_trimmed: bool,
    /// Whether it has another topic of that name, which had no message at the wanted time.
    is_replaced: bool,
    /// The partitions whose archive ends before the backup does, as their number and that end.
    behind: Vec<(u32, Offset)>,
}

impl Backups {
    /// Plans the restore of some topics, or of all, to a time, or to the latest state.
    pub async fn plan_restore(
        &self,
        caller: &Caller,
        from: Option<ClusterId>,
        topics: &[TopicName],
        until: Option<WallTime>,
    ) -> Result<RestoreSources, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let client = self.service.archives().client()?;
        let repository = Repository::open(&self.service, None)?;
        let Some(cluster) = self.choose_cluster(&repository, from, topics).await? else {
            return Ok(RestoreSources { has_archive: true, ..RestoreSources::default() });
        };
        let view = match client.metadata(cluster).await {
            _ if cluster == self.own_cluster()? => None,
            Err(error) if is_permanent(&error) => None,
            other => other?,
        };
        let archive = view.map(|view| Archive { client, view });
        let has_archive = archive.is_some();
        let mut sources =
            RestoreSources { cluster: Some(cluster), has_archive, ..Default::default() };
        let all = repository.summaries(cluster).await?;
        let (earlier, later) =
            all.split_at(all.partition_point(|it| until.is_none_or(|at| it.time <= at)));
        if let Some(newest) = earlier.last() {
            let metadata = repository.contents(newest).await?.1;
            self.choose_sources(&mut sources, newest, &metadata, archive.as_ref(), topics, until)
                .await?;
        }
        let is_archived =
            |name: &TopicName| archive.as_ref().is_some_and(|it| it.view.topics.contains_key(name));
        // A topic that the operator names may have been deleted before the newest backup.
        for name in topics.iter().filter(|name| !is_archived(name)) {
            if let Some(holder) = earlier.iter().rfind(|it| it.topic(name).is_some()) {
                sources.topics.entry(name.clone()).or_insert_with(|| holder.name.clone());
            }
        }
        if let Some(next) = later.first()
            && sources.whole.is_none()
        {
            let wanted = next
                .topics
                .iter()
                .map(|it| &it.name)
                .filter(|it| topics.is_empty() || topics.contains(it));
            let gone =
                wanted.filter(|name| !is_archived(name) && !sources.topics.contains_key(*name));
            let gone: Vec<_> = gone
                .map(|name| format!("topic '{name}' is only in the later backup '{}'", next.name))
                .collect();
            sources.problems.extend(gone);
            if let Some(archive) = &archive {
                archive.report_unarchived(&mut sources, &repository, next, topics, until).await?;
            }
        }
        Ok(sources)
    }

    /// Returns the cluster that a restore means, if it has backups and is the only candidate.
    async fn choose_cluster(
        &self,
        repository: &Repository,
        from: Option<ClusterId>,
        topics: &[TopicName],
    ) -> Result<Option<ClusterId>, ServiceError> {
        let own = self.own_cluster()?;
        let names = repository.names().await?;
        let with_backups: BTreeSet<ClusterId> = names.into_iter().map(|(id, _)| id).collect();
        let archived = self
            .service
            .archives()
            .client()?
            .clusters()
            .await
            .map_err(ServiceError::Unavailable)?;
        Ok(intended_cluster(own, from, topics, &with_backups, &archived))
    }

    async fn choose_sources(
        &self,
        sources: &mut RestoreSources,
        backup: &Summary,
        metadata: &View,
        archive: Option<&Archive<'_>>,
        named: &[TopicName],
        until: Option<WallTime>,
    ) -> Result<(), ServiceError> {
        let mut wanted = Vec::new();
        for topic in backup.topics.iter().filter(|it| named.is_empty() || named.contains(&it.name))
        {
            let difference = match archive {
                Some(archive) => archive.compare(topic, metadata, until).await?,
                None => None,
            };
            wanted.push((topic, difference));
        }
        let of_clients = || wanted.iter().filter(|(topic, _)| !is_own_topic(&topic.name));
        let is_newer = archive.is_some_and(|it| it.view.has_additions_since(metadata))
            || of_clients().any(|(_, it)| it.as_ref().is_some_and(|it| it.is_newer));
        let reaches = until.map_or(!is_newer, |until| until <= backup.cut_time);
        let overshoots = |topic: &TopicSummary| until.is_some() && topic.newest > until;
        let is_exact = reaches && !of_clients().any(|(topic, _)| overshoots(topic));
        let name = &backup.name;
        let time = rfc3339(backup.time);
        let view = self.service.view();
        let is_free = view.restore_obstacle().is_none() || view.is_restored_from(metadata);
        // Unless the operator names a backup, mirrored topics come back writable.
        let is_preferred = is_exact && Mirrors::pause_all(metadata).is_empty();
        let later = format!("has the messages up to {}", rfc3339(backup.cut_time));
        if named.is_empty() && is_free && (is_preferred || archive.is_none()) {
            sources.whole = Some(name.clone());
            if !reaches {
                sources.problems.push(format!("nothing after {time} is left"));
            } else if !is_exact {
                sources.problems.push(format!("the cluster {later}"));
            }
            return Ok(());
        }
        for (summary, difference) in wanted {
            let topic = &summary.name;
            let Difference { is_diminished, is_trimmed, is_replaced, behind, .. } =
                difference.unwrap_or(Difference::GONE);
            let partitions_behind = behind.len();
            if named.is_empty() && is_own_topic(topic) && view.topics.contains_key(topic) {
                continue;
            }
            // The cluster writes to its own topics during a backup, so they are often behind.
            let is_behind = partitions_behind > 0 && (!is_own_topic(topic) || !named.is_empty());
            // Without a time, the latest state is wanted, even if the topic was deleted in it.
            if is_exact || until.is_some() && (is_replaced || is_diminished && reaches) {
                sources.topics.insert(topic.clone(), name.clone());
                if !reaches {
                    let lacks = format!("topic '{topic}' lacks its messages after {time}");
                    sources.problems.push(lacks);
                }
                if !is_exact && overshoots(summary) {
                    sources.problems.push(format!("topic '{topic}' {later}"));
                }
            } else if until.is_some() && is_trimmed {
                sources.problems.push(format!(
                    "the archive has lost messages of topic '{topic}'; for them, run \
                     `sprawlctl restore --backup {name} {topic} --as NAME`"
                ));
            } else if let Some(archive) = archive
                && predates(&archive.view, topic, metadata)
            {
                sources.add_later_topic(topic, name, &archive.view);
            } else if is_behind {
                sources.problems.push(format!(
                    "topic '{topic}' has later messages in a backup than in the archive, in \
                     {partitions_behind} of its partitions; for them, run \
                     `sprawlctl restore --backup {name} {topic} --as NAME`"
                ));
            }
        }
        Ok(())
    }
}

impl RestoreSources {
    /// Whether `topic` is a wanted topic of a client that no backup supplies.
    fn relies_on_archive(&self, topic: &TopicName, named: &[TopicName]) -> bool {
        let is_wanted = named.is_empty() || named.contains(topic);
        is_wanted && !is_own_topic(topic) && !self.topics.contains_key(topic)
    }

    /// Takes a topic from a backup, or reports it if the archive has an earlier form of it.
    fn add_later_topic(&mut self, topic: &TopicName, backup: &BackupName, archived: &View) {
        if archived.topics.contains_key(topic) {
            self.problems.push(format!(
                "topic '{topic}' has partitions that are only in a backup; for them, run \
                 `sprawlctl restore --backup {backup} {topic} --as NAME`"
            ));
        } else {
            self.topics.insert(topic.clone(), backup.clone());
        }
    }
}

impl Difference {
    /// That of a topic which the archive lacks.
    const GONE: Self = Self {
        is_newer: false,
        is_diminished: true,
        is_trimmed: true,
        is_replaced: true,
        behind: Vec::new(),
    };
}

impl Archive<'_> {
    /// Reports the topics whose messages up to `until` may be only in the backup after that time.
    async fn report_unarchived(
        &self,
        sources: &mut RestoreSources,
        repository: &Repository,
        later: &Summary,
        named: &[TopicName],
        until: Option<WallTime>,
    ) -> Result<(), ServiceError> {
        let (manifest, metadata) = match repository.contents(later).await {
            // A damaged backup must not block a restore that does not use it.
            Err(error) if is_permanent(&error) => return Ok(()),
            other => other?,
        };
        let name = &later.name;
        let mut time_left = CHUNK_READ_TIME;
        for summary in &later.topics {
            let topic = &summary.name;
            if !sources.relies_on_archive(topic, named) {
                continue;
            }
            let difference = self.compare(summary, &metadata, until).await?;
            let mut lookups = Vec::new();
            for (number, end) in difference.unwrap_or_default().behind {
                let partition = metadata.partition_number(topic, number);
                let copy = partition.and_then(|it| manifest.partition(it.id));
                lookups.push(message_time(repository, copy, end));
            }
            if lookups.is_empty() {
                continue;
            }
            let started = Instant::now();
            let reads = stream::iter(lookups).buffered(REQUESTS_MAX).collect::<Vec<_>>();
            let times = timeout(time_left, reads).await;
            time_left = time_left.saturating_sub(started.elapsed());
            // Times never fall within a partition, so its first unarchived message decides. An
            // unknown time does not count as later.
            let are_all_later = times.is_ok_and(|times| times.iter().all(|time| *time > until));
            if !are_all_later {
                sources.problems.push(format!(
                    "topic '{topic}' may lack messages that are only in a later backup; for them, \
                     run `sprawlctl restore --backup {name} {topic} --as NAME`"
                ));
            }
        }
        Ok(())
    }

    /// Compares a topic with its backup. Returns `None` if the archive lacks it.
    async fn compare(
        &self,
        backup: &TopicSummary,
        metadata: &View,
        until: Option<WallTime>,
    ) -> Result<Option<Difference>, ServiceError> {
        let Some(topic) = self.view.topics.get(&backup.name) else { return Ok(None) };
        let points = match self.client.archived_topic(&self.view, topic).await {
            Err(error) if is_permanent(&error) => return Ok(None),
            other => other?.left,
        };
        let first = |view: &View| view.partition_number(&backup.name, 0).map(|it| it.created);
        if first(&self.view) != first(metadata) {
            let mut segments = points.iter().flatten().flat_map(|it| &it.segments);
            let is_replaced = segments.all(|(_, segment)| Some(segment.from) > until);
            return Ok(Some(Difference { is_newer: true, is_replaced, ..Difference::GONE }));
        }
        let mut difference = Difference::default();
        for (number, (point, (start, end))) in (0..).zip(points.iter().zip(&backup.offsets)) {
            difference.is_newer |=
                point.as_ref().is_some_and(|it| it.messages > 0 && it.end > *end);
            difference.is_diminished |=
                start < end && point.as_ref().is_none_or(|it| it.start > *start);
            difference.is_trimmed |= start < end && is_trimmed_past(point.as_ref(), *start);
            if start < end && ends_before(point.as_ref(), *end, until) {
                difference.behind.push((number, archived_end(point.as_ref())));
            }
        }
        Ok(Some(difference))
    }
}

/// Returns the time of the message at `offset`; `None` unless a readable chunk has it.
async fn message_time(
    repository: &Repository,
    copy: Option<&PartitionCopy>,
    offset: Offset,
) -> Option<WallTime> {
    let copy = copy?;
    let chunk =
        copy.chunks.iter().find(|it| (it.segment.start..it.segment.end).contains(&offset))?;
    let object = repository.read(&chunk.object).await.ok()?;
    let entries = unpack_entries(copy.id, &chunk.segment, &object).await.ok()?;
    let entry = entries.iter().find(|entry| entry.count_from(offset) > 0)?;
    Some(entry.header().time)
}

/// Returns `from`, or else the only other cluster in the store, provided that it has backups.
///
/// If the store has no other cluster, a restore of named topics means the cluster's own backups.
fn intended_cluster(
    own: ClusterId,
    from: Option<ClusterId>,
    topics: &[TopicName],
    with_backups: &BTreeSet<ClusterId>,
    archived: &BTreeSet<ClusterId>,
) -> Option<ClusterId> {
    let others: Vec<_> = with_backups.union(archived).copied().filter(|id| *id != own).collect();
    let chosen = match others[..] {
        [] if !topics.is_empty() => Some(own),
        [only] => Some(only),
        _ => None,
    };
    from.or(chosen).filter(|id| with_backups.contains(id))
}

/// Whether a backup's topic was created, or got partitions, after the archived metadata.
fn predates(archive: &View, topic: &TopicName, backup: &View) -> bool {
    let archived = archive.topics.get(topic).map(|it| &it.partitions);
    let backed_up = backup.topics.get(topic).map(|it| &it.partitions);
    archive.version < backup.version && archived != backed_up && !is_own_topic(topic)
}

/// Whether retention or a purge has removed the message at `offset` from a partition's archive.
fn is_trimmed_past(point: Option<&RestorePoint>, offset: Offset) -> bool {
    let Some(point) = point else { return false };
    // Without segments, the start also skips the messages that were not archived.
    let skipped = if point.newest.is_none() { point.lost } else { 0 };
    point.start.0.saturating_sub(skipped) > offset.0
}

/// Whether a partition's archive reaches neither the offset `end` nor a time after `until`.
fn ends_before(point: Option<&RestorePoint>, end: Offset, until: Option<WallTime>) -> bool {
    let newest = point.and_then(|point| point.newest);
    archived_end(point) < end && until.is_none_or(|until| newest <= Some(until))
}

/// The offset of a partition's first message that was not archived.
fn archived_end(point: Option<&RestorePoint>) -> Offset {
    let Some(point) = point else { return Offset(0) };
    match point.newest {
        Some(_) => point.end,
        // Without segments, the offsets continue after the messages that were not archived.
        None => Offset(point.end.0.saturating_sub(point.lost)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprawl_core::cluster::remote::{Origin, RemotePartition};
    use sprawl_core::cluster::topic::{KeyRange, Topic, TopicConfig};
    use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, PartitionId};

    use super::*;

    fn purged_up_to(end: Offset) -> RestorePoint {
        let home = RemotePartition { cluster: ClusterId(1), partition: PartitionId(1) };
        let origin = Origin { home, epoch: Epoch(1), index: EntryIndex(9) };
        let segments = Vec::new();
        RestorePoint {
            origin,
            start: end,
            end,
            messages: 0,
            lost: 0,
            newest: None,
            segments,
            has_transactions: false,
        }
    }

    fn topic(name: &str) -> TopicName {
        name.parse().expect("a valid name")
    }

    fn monday() -> BackupName {
        BackupName::try_from("monday".to_owned()).expect("a valid name")
    }

    /// Returns metadata that has one topic.
    fn view(version: u64, name: &str, partitions: u64) -> View {
        let range = |slot: u64| KeyRange { slot, partition: PartitionId(slot) };
        let partitions = (0..partitions).map(range).collect();
        let only = Topic { name: topic(name), config: TopicConfig::default(), partitions };
        let mut view = View::default();
        view.topics.insert(topic(name), Arc::new(only));
        view.version = ChangeIndex(version);
        view
    }

    #[test]
    fn archive_predates_a_topic_that_was_created_or_grown_later() {
        let orders = topic("orders");
        let backup = view(5, "orders", 2);
        assert!(predates(&view(4, "other", 1), &orders, &backup));
        assert!(predates(&view(4, "orders", 1), &orders, &backup));
        assert!(!predates(&view(4, "orders", 2), &orders, &backup));
        assert!(!predates(&view(6, "other", 1), &orders, &backup), "the topic was deleted");
        assert!(!predates(&view(4, "other", 1), &topic("_audit"), &view(5, "_audit", 1)));
    }

    #[test]
    fn later_topic_comes_from_the_backup() {
        let mut sources = RestoreSources::default();
        sources.add_later_topic(&topic("orders"), &monday(), &view(4, "other", 1));
        assert_eq!(sources.topics.get(&topic("orders")), Some(&monday()));
        assert!(sources.problems.is_empty());
    }

    #[test]
    fn later_partitions_are_reported() {
        let mut sources = RestoreSources::default();
        sources.add_later_topic(&topic("orders"), &monday(), &view(4, "orders", 1));
        assert!(sources.topics.is_empty());
        assert!(sources.problems[0].contains("restore --backup monday orders --as NAME"));
    }

    #[test]
    fn only_wanted_topics_without_a_backup_rely_on_the_archive() {
        let mut sources = RestoreSources::default();
        let orders = topic("orders");
        assert!(sources.relies_on_archive(&orders, &[]));
        assert!(sources.relies_on_archive(&orders, &[topic("orders")]));
        assert!(!sources.relies_on_archive(&orders, &[topic("other")]));
        assert!(!sources.relies_on_archive(&topic("_audit"), &[]));
        sources.topics.insert(orders.clone(), monday());
        assert!(!sources.relies_on_archive(&orders, &[]));
    }

    #[test]
    fn unarchived_messages_do_not_count_as_trimmed() {
        assert!(!is_trimmed_past(None, Offset(0)));
        let unarchived = RestorePoint { lost: 2, ..purged_up_to(Offset(5)) };
        assert!(!is_trimmed_past(Some(&unarchived), Offset(3)));
        assert!(is_trimmed_past(Some(&unarchived), Offset(2)));
        let archived = RestorePoint { end: Offset(9), newest: Some(WallTime(1)), ..unarchived };
        assert!(is_trimmed_past(Some(&archived), Offset(4)));
    }

    #[test]
    fn shorter_archive_is_behind_unless_it_passes_the_wanted_time() {
        let newest = Some(WallTime(100));
        let point =
            RestorePoint { start: Offset(0), messages: 5, newest, ..purged_up_to(Offset(5)) };
        assert!(!ends_before(Some(&point), Offset(5), None));
        assert!(ends_before(Some(&point), Offset(6), None));
        assert!(ends_before(Some(&point), Offset(6), Some(WallTime(100))));
        assert!(!ends_before(Some(&point), Offset(6), Some(WallTime(99))));
    }

    #[test]
    fn empty_archive_is_behind_unless_it_was_purged() {
        let purged = purged_up_to(Offset(5));
        assert!(!ends_before(Some(&purged), Offset(5), None));
        let unarchived = RestorePoint { lost: 2, ..purged };
        assert!(ends_before(Some(&unarchived), Offset(5), None));
        assert!(ends_before(None, Offset(5), None));
    }

    const OWN: ClusterId = ClusterId(1);
    const OLD: ClusterId = ClusterId(2);
    const OTHER: ClusterId = ClusterId(3);

    #[test]
    fn restore_means_the_only_other_cluster() {
        let both = BTreeSet::from([OWN, OLD]);
        assert_eq!(intended_cluster(OWN, None, &[], &both, &both), Some(OLD));
    }

    #[test]
    fn one_of_several_clusters_must_be_named() {
        let with_backups = BTreeSet::from([OLD]);
        let archived = BTreeSet::from([OTHER]);
        assert_eq!(intended_cluster(OWN, None, &[], &with_backups, &archived), None);
        assert_eq!(intended_cluster(OWN, Some(OLD), &[], &with_backups, &archived), Some(OLD));
    }

    #[test]
    fn own_backups_are_meant_only_for_named_topics() {
        let own = BTreeSet::from([OWN]);
        assert_eq!(intended_cluster(OWN, None, &[], &own, &own), None);
        assert_eq!(intended_cluster(OWN, None, &[topic("orders")], &own, &own), Some(OWN));
    }

    #[test]
    fn named_cluster_without_backups_is_not_replaced_by_another() {
        let old = BTreeSet::from([OLD]);
        assert_eq!(intended_cluster(OWN, Some(OTHER), &[], &old, &old), None);
    }
}
