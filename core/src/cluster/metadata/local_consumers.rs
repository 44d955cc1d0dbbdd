//! The consumers that a mirror leaves alone, because this cluster's clients use them (rule F14b).
//!
//! The mark is a setting of the consumer, and names the mirror's token. A failback makes a mirror
//! with a new token, so the consumers of a former primary follow the new one.

use std::collections::BTreeSet;

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, Settings, View, WriteMode};
use crate::ids::SubscriptionId;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::zoo::is_planted;

impl View {
    /// Returns the write that makes a consumer local for one mirror, unless it is, or the feature
    /// level is too low.
    #[must_use]
    pub fn local_consumer_mark(&self, id: &SubscriptionId, token: u64) -> Option<SettingUpdate> {
        let key = key(id, token);
        let is_needed = self.level >= SAFE_DEFAULTS_LEVEL && !self.settings.contains_key(&key);
        is_needed.then_some((key, Some(SettingValue::Flag(true))))
    }

    /// Returns the writes that make a consumer local for the mirrors of all topics that it reads.
    #[must_use]
    pub fn local_consumer_marks(&self, id: &SubscriptionId) -> Vec<SettingUpdate> {
        let consumer = self.subscriptions.get(id).filter(|_| self.settings.has_mirrored_topics());
        let mut tokens = BTreeSet::new();
        for topic in consumer.iter().flat_map(|consumer| consumer.matched.iter()) {
            if let WriteMode::Mirror(token) = self.settings.write_mode(topic) {
                tokens.insert(token);
            }
        }
        tokens.into_iter().filter_map(|token| self.local_consumer_mark(id, token)).collect()
    }
}

impl Settings {
    /// Whether the mirror with this token must leave a subscription or group alone.
    #[must_use]
    pub fn is_local_consumer(&self, id: &SubscriptionId, token: u64) -> bool {
        self.contains_key(&key(id, token)) && !is_planted("mirror-moves-local-consumer")
    }

    /// Whether any topic follows a mirror.
    #[must_use]
    pub fn has_mirrored_topics(&self) -> bool {
        self.write_modes.values().any(|mode| matches!(mode, WriteMode::Mirror(_)))
    }
}

fn key(id: &SubscriptionId, token: u64) -> SettingKey {
    let name = format!("mirror.local.{token:x}").parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Subscription(id.clone()), name }
}
