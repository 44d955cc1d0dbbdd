//! Estimates the bytes that this shard's clients publish to and pull from each partition, wherever
//! it is led (rule B9). The estimate never influences the shard's behaviour.

use std::collections::BTreeMap;

use super::Shard;
use crate::broker::request::{Request, Response, target_of};
use crate::cluster::load::{ClientRates, LOAD_REPORT_PARTITIONS_MAX};
use crate::cluster::metadata::View;
use crate::ids::PartitionId;
use crate::rng::SeededRng;
use crate::time::Time;

/// The mean number of bytes between two samples. Only a sampled message costs a lookup.
const SAMPLE_BYTES: usize = 4 << 10;

/// The sampled bytes of each partition since the last reading.
#[derive(Debug)]
pub(super) struct ClientMeter {
    bytes: BTreeMap<PartitionId, u64>,
    since: Time,
    until_sample: usize,
    /// Varies the distance between samples, which could otherwise match a client's round robin.
    rng: SeededRng,
}

impl Shard {
    /// Returns the rates of this shard's clients since the previous call. The shard starts counting
    /// at the first call.
    pub fn take_client_rates(&mut self, now: Time) -> ClientRates {
        let meter = self.client_meter.get_or_insert_with(|| ClientMeter {
            bytes: BTreeMap::new(),
            since: now,
            until_sample: SAMPLE_BYTES,
            rng: SeededRng::new(now.0),
        });
        // Two readings in quick succession must not turn one sample into a high rate.
        let elapsed = now.since(std::mem::replace(&mut meter.since, now));
        let millis = (elapsed.as_millis() as u64).max(1_000);
        let all = std::mem::take(&mut meter.bytes).into_iter();
        all.map(|(id, bytes)| (id, bytes.saturating_mul(1_000) / millis)).collect()
    }
}

impl ClientMeter {
    pub(super) fn on_request(&mut self, request: &Request, view: &View) {
        let messages = if let Request::Publish(message) = request {
            std::slice::from_ref(message)
        } else if let Request::PublishBatch(messages, _) = request {
            messages.as_slice()
        } else {
            return;
        };
        for message in messages {
            self.count(message.message.payload_bytes().len(), || target_of(view, message));
        }
    }

    /// Fetches do not count, because a follower in the client's zone can serve them.
    pub(super) fn on_response(&mut self, response: &Response) {
        if let Response::Pulled(messages) = response {
            for message in messages {
                self.count(message.record.len(), || Some(message.token.partition));
            }
        }
    }

    fn count(&mut self, bytes: usize, partition: impl FnOnce() -> Option<PartitionId>) {
        let mut sampled = 0;
        while self.until_sample <= bytes {
            self.until_sample += SAMPLE_BYTES / 2 + self.rng.below(SAMPLE_BYTES);
            sampled += SAMPLE_BYTES as u64;
        }
        self.until_sample -= bytes;
        if sampled > 0
            && self.bytes.len() < LOAD_REPORT_PARTITIONS_MAX
            && let Some(id) = partition()
        {
            *self.bytes.entry(id).or_default() += sampled;
        }
    }
}
