//! The claims of redrives: which dead letters may have copies, and from which period.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::broker::log::Period;
use crate::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::ids::{ChangeIndex, Offset, TopicName};

/// The most claims of a partition. Beyond it, the two oldest become one that covers both.
const CLAIMS_MAX: usize = 8;

/// One unfinished redrive. This is a stored form.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Claim {
    /// The catalog revision that the claim followed; `None` for merged claims, which have no owner.
    id: Option<ChangeIndex>,
    letters: Range<Offset>,
    period: Period,
}

/// The claims on one partition of a dead-letter topic, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Claims(Vec<Claim>);

impl Claims {
    /// Reads the claims on a partition.
    pub fn of(view: &View, topic: &TopicName, partition: u32) -> Self {
        let value = view.settings.get(&key(topic, partition));
        value.and_then(|value| value.decode_bare()).unwrap_or_default()
    }

    /// Returns the write that stores the claims.
    pub fn to_update(&self, topic: &TopicName, partition: u32, level: u32) -> SettingUpdate {
        let value = SettingValue::encode_bare(level, self);
        (key(topic, partition), (!self.0.is_empty()).then_some(value))
    }

    /// Adds a claim.
    pub fn add(&mut self, id: ChangeIndex, letters: Range<Offset>, period: Period) {
        self.0.push(Claim { id: Some(id), letters, period });
        if self.0.len() > CLAIMS_MAX {
            let oldest = self.0.remove(0);
            let merged = &mut self.0[0];
            merged.id = None;
            merged.letters.start = merged.letters.start.min(oldest.letters.start);
            merged.letters.end = merged.letters.end.max(oldest.letters.end);
            merged.period.from = merged.period.from.min(oldest.period.from);
            merged.period.until = merged.period.until.max(oldest.period.until);
        }
    }

    /// Removes a claim, and those whose letters all precede the log's `start`.
    pub fn release(&mut self, id: ChangeIndex, start: Offset) {
        self.0.retain(|claim| claim.id != Some(id) && claim.letters.end > start);
    }

    /// Returns the periods in which any of `letters` may have been copied.
    pub(super) fn periods(&self, letters: &Range<Offset>) -> Vec<Period> {
        self.0
            .iter()
            .filter(|claim| claim.letters.start < letters.end && letters.start < claim.letters.end)
            .map(|claim| claim.period)
            .collect()
    }
}

fn key(topic: &TopicName, partition: u32) -> SettingKey {
    let name = format!("redriving.{partition}").parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
