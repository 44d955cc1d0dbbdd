//! The first half of `sprawlctl test`: checks that every published message is in the log exactly
//! once, unaltered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::{StreamExt as _, TryStreamExt as _};
use reqwest::Method;
use serde_json::Value;

use super::Check;
use crate::models;

/// The most publishes in flight.
const PARALLEL_MAX: usize = 32;
/// One in this many messages is published a second time.
const REPUBLISH_EVERY: usize = 10;
/// The most messages in one read.
const PAGE_MESSAGES_MAX: usize = 1_000;

/// The position at which a published message was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    partition: u64,
    offset: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {}, offset {}", self.partition, self.offset)
    }
}

impl Position {
    /// Reads the position from a publish response or a message.
    pub(super) fn from_json(value: &Value) -> anyhow::Result<Self> {
        let message = models::Message::read(value);
        match (message.partition, message.offset) {
            (Some(partition), Some(offset)) => Ok(Self { partition, offset }),
            _ => bail!("the node's response has no partition and offset"),
        }
    }
}

impl Check {
    /// Publishes every message, and returns their positions.
    pub(super) async fn publish(&self) -> anyhow::Result<Vec<Position>> {
        let publishes = (0..self.samples.len()).map(|number| self.publish_one(number));
        let responses = futures_util::stream::iter(publishes).buffered(PARALLEL_MAX);
        responses.map(|response| Position::from_json(&response?)).try_collect().await
    }

    /// Republishes some messages and checks that each is reported as a duplicate. Returns their
    /// number.
    pub(super) async fn publish_again(&self, positions: &[Position]) -> anyhow::Result<usize> {
        let numbers: Vec<usize> = (0..self.samples.len()).step_by(REPUBLISH_EVERY).collect();
        let publishes = numbers.iter().map(|number| self.publish_one(*number));
        let responses = futures_util::stream::iter(publishes).buffered(PARALLEL_MAX);
        let responses: Vec<Value> = responses.try_collect().await?;
        let mut duplicated = Vec::new();
        for (number, response) in numbers.iter().zip(&responses) {
            let position = Position::from_json(response)?;
            if !models::Published::read(response).duplicate || position != positions[*number] {
                duplicated.push((*number, Some(position)));
            }
        }
        self.ensure_none("duplicated: stored again under the same id", &duplicated)?;
        Ok(numbers.len())
    }

    async fn publish_one(&self, number: usize) -> anyhow::Result<Value> {
        let sample = &self.samples[number];
        let body = sample.body(&self.name);
        let request = self.node.request(Method::POST, "/publish", Some(&body), Duration::ZERO);
        request.await.with_context(|| format!("message {} was not acknowledged", sample.id))
    }

    /// Reads all partitions and compares them with the published messages. Returns the number of
    /// messages read.
    pub(super) async fn read_back(&self, positions: &[Position]) -> anyhow::Result<usize> {
        let mut found = BTreeMap::new();
        for partition in self.partitions(positions).await? {
            self.read_partition(partition, &mut found).await?;
        }
        let numbers: BTreeMap<&str, usize> =
            self.samples.iter().enumerate().map(|(at, sample)| (sample.id.as_str(), at)).collect();
        let mut lost = Vec::new();
        let mut duplicated = Vec::new();
        for (number, position) in positions.iter().enumerate() {
            let id = self.samples[number].id.as_str();
            match found
                .get(position)
                .filter(|message| models::Message::read(message).id == Some(id))
            {
                None => lost.push((number, Some(*position))),
                Some(message) => self.compare("read back", number, *position, message)?,
            }
        }
        for (position, message) in &found {
            let id = models::Message::read(message).id.unwrap_or_default();
            match numbers.get(id) {
                Some(number) if positions[*number] == *position => {}
                Some(number) => duplicated.push((*number, Some(*position))),
                None => {
                    bail!(
                        "the log contains a message that was never published: '{id}' ({position})"
                    )
                }
            }
        }
        self.ensure_none("lost: acknowledged but missing from the log", &lost)?;
        self.ensure_none("duplicated: stored twice in the log", &duplicated)?;
        Ok(found.len())
    }

    /// Fails if `message` differs from the published sample.
    pub(super) fn compare(
        &self,
        how: &str,
        number: usize,
        position: Position,
        message: &Value,
    ) -> anyhow::Result<()> {
        match self.samples[number].altered_field(message) {
            None => Ok(()),
            Some(field) => {
                let problem = format!("altered when {how}: the {field}");
                self.ensure_none(&problem, &[(number, Some(position))])
            }
        }
    }

    /// Returns the topic's partitions, plus any that a publish response named.
    async fn partitions(&self, positions: &[Position]) -> anyhow::Result<BTreeSet<u64>> {
        let topic = format!("/topics/{}", self.name);
        let described = self.node.request(Method::GET, &topic, None, Duration::ZERO).await?;
        let listed = models::Topic::read(&described).partition_count();
        let listed = 0..u64::try_from(listed)?;
        Ok(listed.chain(positions.iter().map(|position| position.partition)).collect())
    }

    async fn read_partition(
        &self,
        partition: u64,
        found: &mut BTreeMap<Position, Value>,
    ) -> anyhow::Result<()> {
        let mut next = 0;
        loop {
            let name = &self.name;
            let query = format!("partition={partition}&offset={next}&max={PAGE_MESSAGES_MAX}");
            let path = format!("/topics/{name}/messages?{query}");
            let mut page = self.node.request(Method::GET, &path, None, Duration::ZERO).await?;
            for message in models::take_messages(&mut page)? {
                let position = Position::from_json(&message)?;
                found.insert(position, message);
            }
            let page = models::PagePosition::read(&page);
            let next_offset = page.next_offset.context("the node's response has no next_offset")?;
            let end = page.end_offset.context("the node's response has no end_offset")?;
            if next_offset <= next || next_offset >= end {
                return Ok(());
            }
            next = next_offset;
        }
    }
}
