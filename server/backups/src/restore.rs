//! Restores a whole cluster, or some topics, from a backup (rules BK5 to BK7).
//!
//! Each step first looks at what the cluster has, so any node can resume a restore.
//!
//! A restore that names no backup uses the archive if any partition is newer there. Messages may
//! then be only in the backup: those that `--no-archive` skipped, or that arrived just before the
//! cut. The restore reports their topics. It takes a topic from the backup if the archived metadata
//! is older than that topic.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use sprawl_core::broker::log::{PartitionImage, TransactionId};
use sprawl_core::cluster::backups::{Phase, RestorePlan};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{ClusterRestore, Partition, View};
use sprawl_core::cluster::remote::Origin;
use sprawl_core::ids::{ChangeIndex, SubscriptionId, TopicName};
use sprawl_core::time::WallTime;
use sprawl_io::archive::ArchivedTopic;
use sprawl_server_jobs::Connectors;
use sprawl_server_mirrors::Mirrors;
use sprawl_server_service::ServiceError;
use sprawl_server_service::archive::restore::SUBSCRIBERS_BYTES_MAX;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::topics::partitions_of;
use tokio::time::sleep;

use crate::commands::{failure, is_transient};
use crate::load::PartitionLoad;
use crate::manifest::{Manifest, PartitionCopy, Summary};
use crate::runner::{OperationRunner, Outcome, TRANSFERS_MAX};
use crate::transactions;

/// The largest metadata of a whole cluster, which is restored in one entry of the Raft log.
const METADATA_BYTES_MAX: usize = 12 << 20;
/// The attempts at a change of the metadata, and the pause between them.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The backup that is restored.
pub(crate) struct Source {
    manifest: Manifest,
    pub(crate) view: View,
    cut_time: WallTime,
}

impl OperationRunner {
    pub(crate) async fn restore(&self, plan: &RestorePlan) -> Outcome {
        let backup = &self.operation.backup;
        let summary = self.repository.summary(backup.cluster, &backup.name).await?;
        let (manifest, view) = self.repository.contents(&summary).await?;
        if view.level > self.service.view().level {
            return Err(conflict(format!("the backup needs feature level {}", view.level)));
        }
        let source = Source { manifest, view, cut_time: summary.cut_time };
        let before = self.service.view();
        let mut problems = match plan.topics.is_empty() {
            true => self.restore_cluster(&source, plan).boxed().await?,
            false => self.restore_topics(&source, &summary, plan).boxed().await?,
        };
        problems.extend(self.find_shortfalls(&source, &summary, plan, &before).boxed().await?);
        Ok(problems)
    }

    async fn restore_cluster(&self, source: &Source, plan: &RestorePlan) -> Outcome {
        let mut problems = Vec::new();
        if !self.service.view().is_restored_from(&source.view) {
            self.check_empty()?;
            if source.manifest.metadata.len() > METADATA_BYTES_MAX {
                return Err(conflict("the metadata exceeds 12 MiB; restore the topics by name"));
            }
            self.check_data(source.manifest.partitions.iter().collect()).await?;
            self.check_empty()?;
        }
        // The denials of ACLs must be there before the data that they protect.
        if plan.has_access {
            match self
                .service
                .archives()
                .add_access(self.caller.as_ref(), source.view.settings.access())
                .await
            {
                Err(ServiceError::Conflict(reason))
                    if self.service.view().is_restored_from(&source.view) =>
                {
                    problems.push(format!("the access policy was not restored: {reason}"));
                }
                other => drop(other?),
            }
        }
        let paused = [Connectors::pause_all(&source.view), Mirrors::pause_all(&source.view)];
        let now = self.service.control_status().await?.time;
        let restore = ClusterRestore::new(&source.view, plan.retention, paused.concat(), now);
        let request = ControlRequest::RestoreCluster(Box::new(restore));
        self.commit(request, |view| view.is_restored_from(&source.view)).await?;
        let view = self.service.view();
        let all = source.manifest.partitions.iter().filter_map(|copy| {
            let target = view.partitions.get(&copy.id)?.clone();
            Some(PartitionLoad { copy, target, committed: None, resumed: Default::default() })
        });
        // Coordinators and jobs act as soon as they are loaded, so they come last.
        let (tasks, topics) = all.partition(|load| load.target.topic.is_internal());
        self.enter(
            Phase::Loading,
            source.manifest.partitions.iter().map(PartitionCopy::bytes).sum(),
        );
        problems.extend(self.load_all(topics).await);
        problems.extend(self.load_all(tasks).await);
        let ended = transactions::end_all(&self.service, source.cut_time).boxed().await;
        problems.extend(ended.err().map(|it| format!("open transactions were not ended: {it}")));
        Ok(problems)
    }

    async fn restore_topics(
        &self,
        source: &Source,
        summary: &Summary,
        plan: &RestorePlan,
    ) -> Outcome {
        let view = self.service.view();
        let mut problems = Vec::new();
        let mut wanted = Vec::new();
        let would_expire = |name: &TopicName| {
            let retention = plan.retention.unwrap_or(source.view.topics[name].config.retention);
            summary.topic(name).is_some_and(|topic| self.would_expire(topic, retention))
        };
        for (name, target) in &plan.topics {
            if !source.view.topics.contains_key(name) {
                problems.push(format!("the backup has no topic '{name}'"));
            } else if view.topics.contains_key(target) && !source.is_restored(name, &view, target) {
                problems
                    .push(format!("topic '{target}' exists; delete it, or choose another name"));
            } else if !view.topics.contains_key(target) && would_expire(name) {
                // An empty topic would be in the way of the next attempt.
                problems.push(format!(
                    "topic '{target}' has only expired messages; restore it with a longer retention"
                ));
            } else {
                wanted.push((name, target));
            }
        }
        let copies = |name| source.partitions(name).into_iter().map(|(_, copy)| copy);
        let new = wanted.iter().filter(|(_, target)| !view.topics.contains_key(*target));
        self.check_data(new.flat_map(|(name, _)| copies(name)).collect()).await?;
        let all: Vec<_> = wanted.iter().flat_map(|(name, _)| copies(name)).collect();
        let committed = self.committed_transactions(source, &all).await?;
        let mut loads = Vec::new();
        for (name, target) in wanted {
            if let Err(error) = self.create_topic(source, name, target, plan).await {
                problems.push(format!("topic '{target}' was not restored: {error}"));
                continue;
            }
            let view = self.service.view();
            let (resumed, taken) = source.subscriptions(name, &view, target);
            problems.extend(taken.iter().map(|id| {
                format!("{target}: subscription {id} was not restored because its name is in use")
            }));
            for (old, copy) in source.partitions(name) {
                let Some(target) = view.partition_number(target, old.number).cloned() else {
                    continue;
                };
                loads.push(PartitionLoad {
                    copy,
                    target,
                    committed: Some(&committed),
                    resumed: resumed.clone(),
                });
            }
        }
        self.enter(Phase::Loading, loads.iter().map(|load| load.copy.bytes()).sum());
        problems.extend(self.load_all(loads).await);
        Ok(problems)
    }

    fn check_empty(&self) -> Result<(), ServiceError> {
        let Some(obstacle) = self.service.view().restore_obstacle() else { return Ok(()) };
        Err(conflict(format!(
            "a whole backup is restored only into an empty cluster, and this one has {obstacle}; \
             restore topics by name"
        )))
    }

    /// Checks that partitions can be loaded, before anything changes.
    async fn check_data(&self, copies: Vec<&PartitionCopy>) -> Result<(), ServiceError> {
        if copies.iter().any(|copy| !copy.segments.is_empty())
            && self.service.archives().client().is_err()
        {
            return Err(conflict(
                "the backup has archived segments, so the cluster needs an object store",
            ));
        }
        let objects = copies.iter().flat_map(|copy| copy.objects()).cloned().collect();
        let damage = self.verify(objects).await?;
        if let Some(first) = damage.first() {
            let detail =
                format!("nothing was restored: {first}; damaged objects: {}", damage.len());
            return Err(ServiceError::Corrupt(detail));
        }
        // Reading a large backup takes long enough for a revocation.
        self.caller
            .iter()
            .try_for_each(|caller| self.service.access().authorize(caller, Need::ADMIN))
    }

    async fn create_topic(
        &self,
        source: &Source,
        name: &TopicName,
        target: &TopicName,
        plan: &RestorePlan,
    ) -> Result<(), ServiceError> {
        let mut topic = ArchivedTopic::of(&source.view, &source.view.topics[name], Vec::new());
        topic.rename(target.clone());
        topic.config.retention = plan.retention.unwrap_or(topic.config.retention);
        if topic.subscribers_bytes() > SUBSCRIBERS_BYTES_MAX {
            return Err(conflict("it has more subscriptions than can be restored with a topic"));
        }
        let origins = source.partitions(name).into_iter().map(|(old, _)| Some(source.origin(&old)));
        let request = topic.request_from(origins.collect());
        let commit = self.commit(request, |view| source.is_restored(name, view, target));
        match &self.caller {
            Some(caller) => {
                self.service.quotas().within_topic_quota(caller, vec![target.clone()], commit).await
            }
            None => commit.await,
        }
    }

    /// Proposes a change until the view shows it.
    async fn commit(
        &self,
        request: ControlRequest,
        is_done: impl Fn(&View) -> bool,
    ) -> Result<(), ServiceError> {
        let mut result = Ok(());
        for _ in 0..ATTEMPTS_MAX {
            if is_done(&self.service.view()) {
                return Ok(());
            }
            result = self.service.change_metadata(request.clone()).await;
            if !result.as_ref().is_err_and(is_transient) {
                break;
            }
            sleep(RETRY_INTERVAL).await;
        }
        if is_done(&self.service.view()) {
            return Ok(());
        }
        result.and(Err(conflict("a client has used its name meanwhile")))
    }

    /// Returns the transactions that are open in `copies`, but have a commit marker in another
    /// partition. All other open ones abort everywhere (rule BK7).
    async fn committed_transactions(
        &self,
        source: &Source,
        copies: &[&PartitionCopy],
    ) -> Result<BTreeSet<TransactionId>, ServiceError> {
        let mut open = BTreeSet::new();
        let mut committed = BTreeSet::new();
        for copy in copies {
            open.extend(self.read_image(copy).await?.open_transactions());
        }
        for copy in &source.manifest.partitions {
            if open.is_empty() {
                break;
            }
            for (transaction, marker) in self.read_image(copy).await?.ended_among(&open) {
                let Some(entries) = self.read_entries(copy, marker).await? else { continue };
                open.remove(&transaction);
                committed
                    .extend(PartitionImage::is_commit_marker(&entries[0]).then_some(transaction));
            }
        }
        Ok(committed)
    }

    /// Loads partitions, and describes those that fail.
    async fn load_all(&self, loads: Vec<PartitionLoad<'_>>) -> Vec<String> {
        let loads = loads.iter().map(|load| {
            self.load(load).map(|result| result.err().map(|it| failure(&load.target, it))).boxed()
        });
        let results = stream::iter(loads.collect::<Vec<_>>()).buffer_unordered(4 * TRANSFERS_MAX);
        results.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }
}

impl Source {
    fn partitions(&self, topic: &TopicName) -> Vec<(Arc<Partition>, &PartitionCopy)> {
        let all =
            self.view.topics.get(topic).into_iter().flat_map(|it| partitions_of(&self.view, it));
        all.filter_map(|one| Some((one.clone(), self.manifest.partition(one.id)?))).collect()
    }

    fn origin(&self, partition: &Partition) -> Origin {
        Origin::in_backup(partition.id, partition.epoch, self.view.version)
    }

    /// Whether the topic `target` of this cluster is restored from the backup's topic `name`.
    pub(crate) fn is_restored(&self, name: &TopicName, view: &View, target: &TopicName) -> bool {
        let pair = self.view.partition_number(name, 0).zip(view.partition_number(target, 0));
        pair.is_some_and(|(old, new)| new.origin == Some(self.origin(old)))
    }

    /// Returns the subscriptions of a restored topic that keep their positions, with their creation
    /// indexes, and those whose names belong to others.
    fn subscriptions(
        &self,
        name: &TopicName,
        view: &View,
        target: &TopicName,
    ) -> (Vec<(SubscriptionId, ChangeIndex)>, Vec<SubscriptionId>) {
        let mut resumed = Vec::new();
        let mut taken = Vec::new();
        let created = view.partition_number(target, 0).map(|partition| partition.created);
        let ids = if name == target { self.view.subscriptions.by_topic().get(name) } else { None };
        for id in ids.into_iter().flat_map(|ids| ids.iter()) {
            let own = view.subscriptions.get(id).filter(|own| own.matched.contains(target));
            match own.filter(|own| Some(own.created) <= created) {
                Some(own) => resumed.push((id.clone(), own.created)),
                None => taken.push(id.clone()),
            }
        }
        (resumed, taken)
    }
}

fn conflict(detail: impl Into<String>) -> ServiceError {
    ServiceError::Conflict(detail.into())
}
