//! The generated messages of the two input topics.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sprawl_core::broker::log;

use super::JobPlan;
use crate::plan::SimRng;

/// The event time of the last row of each partition, which closes all earlier windows. It is
/// more than two days after them, so that a table which keeps its windows for a day would lose all.
pub(super) const END_TIME: i64 = 200_000_000;
/// Event times are multiples of this, so that many fall on the bounds of windows and intervals.
pub(super) const TIME_STEP: i64 = 100;
/// The most by which a row's time is behind that of an earlier row of its partition.
pub(super) const DISORDER_MAX: i64 = 20 * TIME_STEP;
pub(super) const TEXTS: [&str; 5] = ["a", "ab", "b", "B", "ba"];
/// The header that identifies a message in the errors topic.
pub(super) const ID_HEADER: &str = "id";
const TWO_HOURS_MS: u64 = 7_200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Side {
    Left,
    Right,
}

/// A partition of an input topic.
pub(super) type Lane = (Side, u32);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) struct Message {
    /// Unique, and ascending in the order of publishing.
    pub(super) id: i64,
    pub(super) at_ms: u64,
    pub(super) side: Side,
    pub(super) key: u32,
    pub(super) body: Body,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Body {
    Row(Row),
    Tombstone,
    Undecodable,
}

/// The fields of a payload, besides `id` and the number `n` of its key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Row {
    pub(super) k: Option<i64>,
    pub(super) v: Option<i64>,
    pub(super) s: Option<String>,
    pub(super) list: Vec<i64>,
    pub(super) ts: i64,
}

impl Side {
    pub(super) fn topic(self) -> &'static str {
        match self {
            Self::Left => "lefts",
            Self::Right => "rights",
        }
    }
}

impl Message {
    pub(super) fn row(&self) -> Option<&Row> {
        if let Body::Row(row) = &self.body { Some(row) } else { None }
    }

    pub(super) fn lane(&self, partitions: u32) -> Lane {
        (self.side, self.key % partitions)
    }

    pub(super) fn message_key(&self) -> String {
        format!("key{}", self.key)
    }

    pub(super) fn encode(&self) -> log::Message {
        let payload = match &self.body {
            Body::Row(row) => {
                let mut fields = serde_json::json!(row);
                fields["id"] = self.id.into();
                fields["n"] = self.key.into();
                Some(Bytes::from(fields.to_string()))
            }
            Body::Tombstone => None,
            Body::Undecodable => Some(Bytes::from_static(b"{\"k\":")),
        };
        log::Message {
            key: Some(self.message_key().into()),
            headers: vec![(ID_HEADER.to_owned(), Some(self.id.to_string().into()))],
            payload,
            ..log::Message::default()
        }
    }
}

/// Samples bursts of messages. Few keys and values make rows meet, and replace each other.
pub(super) fn sample_messages(plan: &JobPlan, rng: &mut SimRng) -> Vec<Message> {
    let query = &plan.query;
    let key_max = rng.pick(&[2, 5, 11, 23]);
    let k_max = rng.pick(&[1, 2, 4]);
    let skew = rng.pick(&[0, 30 * TIME_STEP]);
    let has_fast_clock = query.interval().is_none() && plan.copied.is_none();
    let mut messages: Vec<Message> = Vec::new();
    let mut at_ms = 0;
    for id in 0..rng.range(20, 80) as i64 {
        if rng.percent(25) {
            at_ms = (at_ms + rng.range(0, 1_400)).min(9_500);
        }
        let side = rng.pick(query.sides());
        let key = rng.range(0, key_max) as u32;
        let disorder = if rng.percent(40) { rng.range(0, DISORDER_MAX as u64) as i64 } else { 0 };
        let time = at_ms as i64 - disorder - i64::from(key % plan.partitions) * skew;
        let mut row = Row {
            k: rng.percent(90).then(|| rng.range(0, k_max) as i64),
            v: rng.percent(85).then(|| rng.range(0, 8) as i64 - 3),
            s: rng.percent(85).then(|| rng.pick(&TEXTS).to_owned()),
            list: (0..rng.range(0, 3)).map(|_| rng.range(0, 3) as i64).collect(),
            ts: time - time.rem_euclid(TIME_STEP),
        };
        if has_fast_clock && rng.percent(2) {
            row.ts = crate::env::clock::wall(TWO_HOURS_MS).0 as i64;
        }
        let changes = query.changes(side);
        let previous = messages.iter().rfind(|one| one.side == side && one.key == key);
        let body = match (rng.range(0, 99), previous.and_then(Message::row)) {
            (0..3, _) if query.reads_fields() => Body::Undecodable,
            (3..20, _) if changes => Body::Tombstone,
            (20..45, Some(old)) if changes => Body::Row(Row { v: row.v, ..old.clone() }),
            _ => Body::Row(row),
        };
        messages.push(Message { id, at_ms, side, key, body });
    }
    messages
}
