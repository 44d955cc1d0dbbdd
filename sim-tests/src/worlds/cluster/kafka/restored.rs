//! The check of transactions and offsets in a restored backup or archive.

use std::collections::{BTreeMap, BTreeSet};

use tokio::task::JoinHandle;

use super::client::{BACKOFF_MS, Client, Target};
use super::{FIRST_STREAM, INPUT, KafkaWorkload, transactional_id};
use crate::invariants::backups::check_holds;
use crate::invariants::kafka::{RECENT, TABLE, TopicPartition};
use crate::worlds::cluster::endpoints::RestoredCluster;

impl KafkaWorkload {
    /// Returns the records that are known to be committed.
    pub(crate) fn committed(&self) -> BTreeSet<u64> {
        let partitions = self.partitions();
        let state = self.state();
        partitions.into_iter().flat_map(|one| state.records.committed(one)).collect()
    }

    /// Starts a client that checks a restored cluster, which must have the records `due`.
    pub(in crate::worlds::cluster) fn check_restored(
        &self,
        cluster: RestoredCluster<'_>,
        due: &BTreeSet<u64>,
    ) -> JoinHandle<()> {
        let RestoredCluster { endpoints, observer, clients } = cluster;
        let restored =
            Self { endpoints: endpoints.clone(), observer: observer.clone(), ..self.clone() };
        clients.spawn(Client::new(&restored, FIRST_STREAM).check_restored(due.clone()))
    }

    /// Checks that partitions that were restored from the archive show only whole transactions.
    pub(in crate::worlds::cluster) fn check_restored_archive(
        &self,
        partitions: &[TopicPartition],
        visible: &BTreeSet<(TopicPartition, i64)>,
    ) {
        let records = &self.state().records;
        let present = records.stored_at(visible);
        records.check_restored(partitions, &present, &BTreeMap::new(), &self.findings);
    }
}

impl Client {
    async fn check_restored(mut self, mut due: BTreeSet<u64>) {
        let mut present = BTreeSet::new();
        let mut offsets = BTreeMap::new();
        let mut partitions = self.shared.partitions();
        partitions.retain(|(topic, _)| self.shared.partition_count(topic) > 0);
        if self.shared.has_topics() {
            self.return_old_producers().await;
            self.await_transactions().await;
            for producer in 0..self.shared.plan.transactional_ids {
                offsets.insert(producer, self.await_stable_offset(producer).await);
            }
        }
        for partition in &partitions {
            present.extend(self.read_log(*partition).await.iter().map(|record| record.id));
        }
        // Retention goes on in the restored cluster, so the start is read after the records.
        let recent = (RECENT, 0);
        let start = if partitions.contains(&recent) { self.await_start(recent).await } else { 0 };
        let findings = &self.shared.findings;
        let state = self.shared.state();
        due.retain(|id| !state.records.is_cleaned_up(*id, &present, start));
        check_holds("the record", &due, &present, findings);
        // Compaction and retention remove single records of a transaction.
        partitions.retain(|(topic, _)| ![TABLE, RECENT].contains(topic));
        state.records.check_restored(&partitions, &present, &offsets, findings);
    }

    /// Returns the first retained offset of a partition.
    async fn await_start(&mut self, partition: TopicPartition) -> i64 {
        loop {
            if let Some(page) = self.fetch(partition, 0).await {
                return page.start;
            }
            self.pause(BACKOFF_MS).await;
        }
    }

    /// Lets the producers of the lost cluster commit. The restore has fenced those whose
    /// transactions it has only in part, so the checks that follow must still pass (rule BK7).
    async fn return_old_producers(&mut self) {
        let commits = self.shared.state().commits.clone();
        for ((number, ..), request) in commits {
            self.call(&Target::TransactionCoordinator(transactional_id(number)), &request).await;
        }
    }

    async fn await_stable_offset(&mut self, producer: u64) -> i64 {
        loop {
            if let Some(offset) = self.stable_offset(&transactional_id(producer), INPUT).await {
                return offset;
            }
            self.pause(BACKOFF_MS).await;
        }
    }
}
