//! Samples the keys of skewed partitions. The publish path counts nothing for this.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::ids::{IdHash, Offset, PartitionId};
use sprawl_core::insight::warnings::KeySamples;
use sprawl_server_service::{Service, response};
use tokio::time::timeout;

use crate::topics::Growth;
use crate::warning::{Kind, Warning};

/// The maximum number of partitions that are sampled. The busiest come first.
const PARTITIONS_MAX: usize = 16;
/// The number of messages in one sample.
const MESSAGES: usize = 32;
const READ_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct HotKeys(BTreeMap<PartitionId, KeySamples>);

impl HotKeys {
    pub(crate) async fn check(
        &mut self,
        service: &Service,
        mut skewed: Vec<Growth>,
    ) -> Vec<Warning> {
        skewed.sort_by(|one, other| other.rate.total_cmp(&one.rate));
        skewed.truncate(PARTITIONS_MAX);
        self.0.retain(|id, _| skewed.iter().any(|one| one.partition.id == *id));
        let reads: Vec<_> = skewed.iter().map(|one| read_keys(service, one)).collect();
        let read = join_all(reads).await;
        let mut warnings = Vec::new();
        for (Growth { partition, rate, .. }, keys) in skewed.into_iter().zip(read) {
            let samples = self.0.entry(partition.id).or_default();
            if let Some(keys) = keys {
                samples.observe(keys);
            }
            let Some((share, offset)) = samples.hot_key() else { continue };
            let topic = &partition.topic;
            let number = partition.number;
            let summary = format!(
                "partition {number} of topic {topic} gets {rate:.0} messages/s, far more than the \
                 others"
            );
            // A key is message data, which monitors and the log must not see.
            let cause = format!(
                "about {:.0} % have the same key as the message at offset {offset}",
                share * 100.0
            );
            let remedy = "use a finer key, or none if order does not matter; a split cannot divide \
                          one key";
            let warning = Warning::new(Kind::HotKey, summary, cause.as_str(), remedy);
            warnings.push(Warning { topic: Some(topic.clone()), ..warning });
        }
        warnings
    }
}

/// Returns the offsets and key hashes of some new messages.
async fn read_keys(service: &Service, growth: &Growth) -> Option<Vec<(u64, Option<u64>)>> {
    // The latest messages would always be the end of a batch.
    let back = MESSAGES as u64 + service.random_number() % growth.messages.max(1);
    let request = Request::Fetch {
        topic: growth.partition.topic.clone(),
        partition: growth.partition.number,
        from: FetchFrom::offset(Offset(growth.end.saturating_sub(back))),
        count_max: MESSAGES,
        wait: Duration::ZERO,
    };
    let answer = timeout(READ_WAIT, service.request(request, Duration::ZERO)).await.ok()?;
    let page = response::fetched(answer).ok()?;
    let keys = page.records.iter().map(|record| {
        let key = record.key().ok().flatten();
        (record.header().offset.0, key.map(|found| IdHash::of(&found.key).slot()))
    });
    Some(keys.collect())
}
