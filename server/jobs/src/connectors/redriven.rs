//! Keeps redriven messages from undoing or repeating what a sink has written (rule F7c).
//!
//! A redrive appends an old message to the topic. The topic itself shows whether its row has
//! changed since, so the sink stores nothing about its dead letters.
//!
//! # F7c. A redriven message is as old as its original
//!
//! A sink that replaces rows leaves out a redriven message if the topic has a newer message for the
//! same row than the original.
//!
//! In a compacted topic, the redriven copy would remove that newer message. There the redrive
//! itself searches for the key first. The search proves nothing if the original is gone, or if a
//! modulo topic may have grown since. The message then stays a dead letter.
//!
//! *Without it:* an operator corrects the table and redrives, and rows go back to their old values.

use std::collections::BTreeMap;

use sprawl_connectors::{Connector, SinkEffect, SinkMessage};
use sprawl_core::broker::origin_headers::{Origin, REDRIVEN_CONNECTOR, header, redriven_from};
use sprawl_core::ids::Offset;
use sprawl_core::zoo::is_planted;
use sprawl_server_service::messages::origin::{Recency, RecencySearch};

use super::definition::Definition;
use super::interruption::Interruption;
use super::positions::SinkPositions;
use super::sink_input::InputBatch;
use crate::Connectors;

const UNKNOWN_RECENCY: &str = "the topic has gained partitions, or no longer has the messages that \
    followed this one, so its row may be newer; to write it anyway, publish it again";

/// The check of one batch.
pub(super) struct RedriveCheck<'a> {
    pub(super) connectors: &'a Connectors,
    pub(super) definition: &'a Definition,
    pub(super) positions: &'a SinkPositions,
    pub(super) effect: SinkEffect,
}

impl RedriveCheck<'_> {
    /// Removes the messages that must not be written. The result depends only on the topic and
    /// the committed positions, so a repeat of the batch removes the same ones.
    pub(super) async fn apply(
        &self,
        input: &mut InputBatch,
        connector: &mut dyn Connector,
    ) -> Result<(), Interruption> {
        if self.effect == SinkEffect::Forward || is_planted("sink-writes-outdated-redrive") {
            return Ok(());
        }
        let mut results = BTreeMap::new();
        let mut open = Vec::new();
        for message in &input.batch.messages {
            let original = &input.originals[&message.offset];
            let Some(origin) = redriven_from(original, &self.definition.settings.topic) else {
                continue;
            };
            let is_own = header(original, REDRIVEN_CONNECTOR) == Some(self.definition.name());
            if !is_own && self.reads_original(origin, input) {
                results.insert(message.offset, Recency::Outdated);
            } else if self.effect == SinkEffect::Replace {
                open.push((message.clone(), origin));
            }
        }
        if !open.is_empty() {
            results.extend(self.search(open, input, connector).await?);
        }
        results.retain(|_, recency| *recency != Recency::Newest);
        input.batch.messages.retain(|message| !results.contains_key(&message.offset));
        for (offset, _) in results.iter().filter(|(_, recency)| **recency == Recency::Unknown) {
            input.rejected.insert(*offset, UNKNOWN_RECENCY.to_owned());
        }
        Ok(())
    }

    /// Whether the original of another consumer's dead letter makes the copy needless: an insert
    /// gets it anyway, and an upsert has yet to reach it.
    fn reads_original(&self, origin: Origin, input: &InputBatch) -> bool {
        let (partition, offset) = origin;
        if self.effect == SinkEffect::Insert {
            let start = self.definition.start.as_ref();
            return start.is_some_and(|start| offset >= start.done_below(partition));
        }
        partition != input.batch.partition && offset >= self.positions.done_below(partition)
    }

    /// Looks for newer messages of the same rows, up to the end of this batch.
    async fn search(
        &self,
        open: Vec<(SinkMessage, Origin)>,
        input: &InputBatch,
        connector: &mut dyn Connector,
    ) -> Result<Vec<(u64, Recency)>, Interruption> {
        let service = &self.connectors.service;
        let topic = &self.definition.settings.topic;
        let (messages, origins): (Vec<_>, Vec<_>) = open.into_iter().unzip();
        let keys = connector.row_keys(&messages).await?;
        let (offsets, rows): (Vec<_>, Vec<_>) = (0..messages.len())
            .filter_map(|at| Some((messages[at].offset, (keys[at].clone()?, origins[at]))))
            .unzip();
        let limit = |number: u32| match number == input.batch.partition {
            true => input.end,
            false => self.positions.unwritten_from(number),
        };
        let mut search = RecencySearch::start(service, topic, rows, limit).await?;
        while let Some(page) = search.next_page(service).await? {
            let mut later = InputBatch::new(topic, page.partition, true);
            for record in &page.records {
                self.connectors.add_to_batch(&mut later, record).await?;
            }
            let keys = connector.row_keys(&later.batch.messages).await?;
            for (SinkMessage { offset, .. }, key) in later.batch.messages.iter().zip(keys) {
                let Some(key) = key else { continue };
                search.observe(&key, &later.originals[offset], (page.partition, Offset(*offset)));
            }
        }
        Ok(offsets.into_iter().zip(search.finish()).collect())
    }
}
