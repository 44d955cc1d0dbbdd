//! Passes a change of the cluster's defaults on to the topics and groups of Kafka clients, which
//! expect that of a broker's configs. Other topics and groups keep their settings.
//!
//! Topics and groups store every setting. One counts as inherited if it equals the default, and is
//! not marked as their own. For a topic, the mark is the text of the Kafka config.
//!
//! Earlier releases made no such marks, so any retention of their topics may be the topic's own.
//! Only a topic that was created since then follows a lower retention.
//!
//! A creation may be planned before a change of the defaults, and commit after it. From feature
//! level 11 it names the defaults of its plan, and applying it passes the newer ones on. Level 10
//! cannot store them, so the proposer's control machine follows the creation with a correction.

use std::time::Duration;

use super::{
    ClusterDefault, ClusterDefaults, SettingKey, SettingScope, SettingUpdate, SettingValue,
    Settings, View, WriteMode,
};
use crate::cluster::subscription::DeliveryPatch;
use crate::cluster::topic::{ConfigPatch, Routing, Topic, TopicConfig, dead_letters};
use crate::ids::{SettingName, SubscriptionId, TopicName};
use crate::level::{DEFAULTS_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::time::WallTime;

/// The sources of the configuration of a new topic that follows the cluster's defaults.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TopicBasis {
    /// The defaults that the creator knew.
    pub defaults: ClusterDefaults,
    /// The topic's settings, among them the marks of its own limits. They are created with the
    /// topic, or a stated retention that equals the old default could be lowered.
    pub settings: Vec<SettingUpdate>,
}

/// A change of the cluster's defaults.
pub(super) struct DefaultsChange {
    pub(super) old: ClusterDefaults,
    pub(super) new: ClusterDefaults,
}

/// The effect of a change of the defaults on one topic.
struct Inheritance {
    /// The new values of the settings that it inherits.
    patch: ConfigPatch,
    /// The marks that its own values now need.
    marks: Vec<SettingUpdate>,
}

impl View {
    /// Returns the marks that keep the limits in a patch from counting as inherited.
    #[must_use]
    pub fn own_limits(&self, name: &TopicName, patch: &ConfigPatch) -> Vec<SettingUpdate> {
        let replication = self.topics.get(name).map(|topic| topic.config.replication);
        let default = self.settings.defaults().topic(patch.replication.or(replication));
        let is_same = |given: Option<Option<u32>>, default: Option<u32>| {
            default.is_some() && given == Some(default)
        };
        let limits = [
            (ClusterDefault::MinInSync, is_same(patch.min_in_sync, default.min_in_sync)),
            (
                ClusterDefault::MessageBytesMax,
                is_same(patch.message_bytes_max, default.message_bytes_max),
            ),
            (ClusterDefault::Retention, patch.retention == Some(default.retention)),
            (
                ClusterDefault::RetentionBytes,
                patch.retention_bytes == Some(default.retention_bytes),
            ),
        ];
        let mut marks = Vec::new();
        for (setting, equals_default) in limits {
            if let Some(config) = setting.topic_config()
                && equals_default
            {
                marks.push((config_key(name, config), Some(mark(setting.of_topic(&default)))));
            }
        }
        marks
    }

    /// Returns the change that makes a topic follow the current defaults, if it was created or
    /// configured from the older defaults `basis`. A node that lags does that.
    #[must_use]
    pub fn missed_defaults(
        &self,
        name: &TopicName,
        basis: &ClusterDefaults,
    ) -> Option<ConfigPatch> {
        let topic = self.topics.get(name).filter(|topic| self.settings.follows_defaults(topic))?;
        let patch = self.inherited_since(name, &topic.config, basis);
        (patch.apply(&topic.config) != topic.config).then_some(patch)
    }

    /// Returns the current values of the limits that a topic's `config` has inherited from the
    /// defaults `basis`.
    #[must_use]
    pub fn inherited_since(
        &self,
        name: &TopicName,
        config: &TopicConfig,
        basis: &ClusterDefaults,
    ) -> ConfigPatch {
        let change = DefaultsChange { old: basis.clone(), new: self.settings.defaults() };
        change.inheritance(self, name, config).patch
    }

    /// Records that a new topic has marks for its own limits. A topic that is restored or mirrored
    /// has this record only if its source had it.
    pub(super) fn start_inheriting(&mut self, name: &TopicName) {
        if self.level >= DEFAULTS_LEVEL && self.settings.is_kafka_topic(name) {
            self.settings.put(inheritance_key(name), Some(SettingValue::Flag(true)));
        }
    }
}

impl DefaultsChange {
    /// Updates the settings that were inherited from the old defaults.
    pub(super) fn pass_on(&self, view: &mut View, at: WallTime) {
        let topics = view.topics.clone();
        for topic in topics.values() {
            if view.settings.follows_defaults(topic) {
                self.pass_on_to_topic(view, topic);
            }
        }
        if self.old.group() != self.new.group() {
            let groups: Vec<_> = view
                .settings
                .groups()
                .filter(|id| view.settings.is_kafka_group(id))
                .cloned()
                .collect();
            for id in &groups {
                self.pass_on_to_group(view, id, at);
            }
        }
    }

    fn pass_on_to_topic(&self, view: &mut View, topic: &Topic) {
        let Inheritance { patch, marks } = self.inheritance(view, &topic.name, &topic.config);
        for (key, value) in marks {
            view.settings.put(key, value);
        }
        view.configure_topic(&topic.name, &patch, false);
        if let Some(retention) = patch.retention {
            for target in dead_letters(&topic.name).iter().chain(&topic.config.dead_letter_topic) {
                extend_dead_letters(view, target, topic.config.retention, retention);
            }
        }
    }

    fn inheritance(&self, view: &View, name: &TopicName, own: &TopicConfig) -> Inheritance {
        let old = self.old.topic(Some(own.replication));
        let new = self.new.topic(Some(own.replication));
        let deletes = has_delete_policy(view, name, own);
        let has_marks = view.settings.contains_key(&inheritance_key(name));
        let mut inherited = Vec::new();
        let mut marks = Vec::new();
        for setting in ClusterDefault::ALL {
            let Some(config) = setting.topic_config() else { continue };
            let key = config_key(name, config);
            let is_retention =
                matches!(setting, ClusterDefault::Retention | ClusterDefault::RetentionBytes);
            if view.settings.contains_key(&key) || is_retention && !deletes {
                continue;
            }
            let value = setting.of_topic(own);
            let is_lower = setting.of_topic(&new).unwrap_or(u64::MAX) < value.unwrap_or(u64::MAX);
            if is_retention && is_lower && !has_marks {
                continue;
            }
            if value == setting.of_topic(&old) {
                inherited.push(setting);
            } else if value == setting.of_topic(&new) && (is_retention || value.is_some()) {
                // The next change would otherwise take the topic's own value for an inherited one.
                marks.push((key, Some(mark(value))));
            }
        }
        let inherits = |setting: ClusterDefault| inherited.contains(&setting);
        let patch = ConfigPatch {
            min_in_sync: inherits(ClusterDefault::MinInSync).then_some(new.min_in_sync),
            retention: inherits(ClusterDefault::Retention).then_some(new.retention),
            retention_bytes: inherits(ClusterDefault::RetentionBytes)
                .then_some(new.retention_bytes),
            message_bytes_max: inherits(ClusterDefault::MessageBytesMax)
                .then_some(new.message_bytes_max),
            ..ConfigPatch::default()
        };
        Inheritance { patch, marks }
    }

    fn pass_on_to_group(&self, view: &mut View, id: &SubscriptionId, at: WallTime) {
        let Some(group) = view.subscriptions.get(id).cloned() else { return };
        let name = "own-expiry".parse().expect("a valid name");
        let key = SettingKey { scope: SettingScope::Subscription(id.clone()), name };
        let expires = self.new.group().expires;
        if group.delivery.expires == expires {
            view.settings.put(key, Some(SettingValue::Flag(true)));
        } else if group.delivery.expires == self.old.group().expires
            && !view.settings.contains_key(&key)
        {
            // This counts as a use. The recorded use of a busy group may be older than a shorter
            // lifetime.
            let patch = DeliveryPatch { expires: Some(expires), ..DeliveryPatch::default() };
            view.subscriptions.update(id, group.created, &patch, at);
        }
    }
}

/// Keeps dead letters as long as the messages of their topic, unless they had a shorter
/// retention already.
fn extend_dead_letters(
    view: &mut View,
    name: &TopicName,
    old: Option<Duration>,
    new: Option<Duration>,
) {
    let Some(current) = view.topics.get(name).and_then(|dead| dead.config.retention) else {
        return;
    };
    if old.is_some_and(|old| old <= current) && new.is_none_or(|new| current < new) {
        let patch = ConfigPatch { retention: Some(new), ..ConfigPatch::default() };
        view.configure_topic(name, &patch, false);
    }
}

/// Returns whether retention applies to a topic. One that holds rows has no limits,
/// whatever the defaults are.
fn has_delete_policy(view: &View, name: &TopicName, config: &TopicConfig) -> bool {
    let policy = view.settings.get(&config_key(name, "cleanup.policy"));
    let Some(SettingValue::Text(policy)) = policy.map(|value| &**value) else {
        let is_of_source =
            view.level >= SAFE_DEFAULTS_LEVEL && view.settings.holds_rows(name, config);
        return !config.compaction && !is_of_source;
    };
    policy.contains("delete") && policy.contains("compact") == config.compaction
}

impl Settings {
    /// Returns the write that makes a topic's setting count as inherited again, if it is marked.
    #[must_use]
    pub fn mark_removal(&self, name: &TopicName, setting: ClusterDefault) -> Option<SettingUpdate> {
        let key = config_key(name, setting.topic_config()?);
        self.contains_key(&key).then_some((key, None))
    }

    /// Whether a Kafka client has created the topic. Below level 11, any request that named modulo
    /// routing counted as one.
    fn is_kafka_topic(&self, name: &TopicName) -> bool {
        let inherits = self.get(&inheritance_key(name)).map(|value| &**value);
        self.routing(name) == Routing::Modulo && inherits != Some(&SettingValue::Flag(false))
    }

    fn follows_defaults(&self, topic: &Topic) -> bool {
        // A mirror has the settings of its source.
        self.is_kafka_topic(&topic.name)
            && self.write_mode(&topic.name) == WriteMode::Writable
            && !topic.name.is_internal()
    }
}

/// Returns the setting of a modulo topic that no Kafka client has created. Such a topic keeps its
/// settings, so that a lower default retention deletes none of its messages.
pub(super) fn not_inheriting() -> (SettingName, SettingValue) {
    (inheritance_name(), SettingValue::Flag(false))
}

fn inheritance_name() -> SettingName {
    "inherits".parse().expect("a valid name")
}

fn inheritance_key(topic: &TopicName) -> SettingKey {
    SettingKey { scope: SettingScope::Topic(topic.clone()), name: inheritance_name() }
}

pub(super) fn config_key(topic: &TopicName, config: &str) -> SettingKey {
    let name = format!("kafka.{config}").parse().expect("a valid name");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}

pub(super) fn mark(value: Option<u64>) -> SettingValue {
    SettingValue::Text(value.map_or_else(|| "-1".to_owned(), |number| number.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, ClusterRestore, FEATURE_LEVEL, single_node_view};
    use crate::cluster::topic::RETENTION_DEFAULT;

    const HOUR: Duration = Duration::from_secs(3_600);
    const NOW: WallTime = WallTime(1 << 40);

    fn apply(view: &mut View, change: Change) {
        view.apply(view.version.next(), &change);
        assert_eq!(view.check(), Ok(()));
    }

    fn cluster() -> View {
        let mut view = single_node_view();
        apply(&mut view, Change::Raise { level: FEATURE_LEVEL });
        view
    }

    fn set(view: &mut View, setting: ClusterDefault, value: Option<u64>) {
        let mut defaults = view.settings.defaults();
        defaults.0.insert(setting, value);
        apply(view, Change::Set { updates: defaults.updates(NOW) });
    }

    fn create(view: &mut View, name: &str, patch: ConfigPatch) -> TopicName {
        let name: TopicName = name.parse().expect("a name");
        apply(view, Change::ConfigureTopic { name: name.clone(), patch, reset: true });
        name
    }

    fn create_modulo(view: &mut View, name: &str, config: TopicConfig) -> TopicName {
        let name: TopicName = name.parse().expect("a name");
        apply(view, View::creation(name.clone(), config, Routing::Modulo));
        name
    }

    #[test]
    fn new_topics_of_clients_take_the_defaults() {
        let mut view = cluster();
        set(&mut view, ClusterDefault::Partitions, Some(3));
        set(&mut view, ClusterDefault::MinInSync, Some(2));
        let patch = ConfigPatch { replication: Some(1), ..ConfigPatch::default() };
        let single = create(&mut view, "single", patch);
        let dead = create(&mut view, "_dead.single", ConfigPatch::default());
        assert_eq!(view.topics[&single].partitions.len(), 3);
        assert_eq!(view.topics[&single].config.min_in_sync, Some(1));
        assert_eq!(view.topics[&dead].config, TopicConfig::default());
    }

    #[test]
    fn shorter_default_changes_only_an_inherited_retention() {
        let mut view = cluster();
        let forever = TopicConfig { retention: None, ..TopicConfig::default() };
        let native = create(&mut view, "native", ConfigPatch::default());
        let heir = create_modulo(&mut view, "heir", TopicConfig::default());
        let dead = create(&mut view, "_dead.heir", ConfigPatch::default());
        let marked = create_modulo(&mut view, "marked", TopicConfig::default());
        let own = create_modulo(&mut view, "own", forever.clone());
        let table = create_modulo(&mut view, "table", TopicConfig { compaction: true, ..forever });
        let week = Some(RETENTION_DEFAULT);
        let patch = ConfigPatch { retention: Some(week), ..ConfigPatch::default() };
        let updates = view.own_limits(&marked, &patch);
        apply(&mut view, Change::Set { updates });

        set(&mut view, ClusterDefault::Retention, None);
        set(&mut view, ClusterDefault::Retention, Some(3_600_000));
        let found = [native, heir, marked, own, table].map(|it| view.topics[&it].config.retention);
        assert_eq!(found, [week, Some(HOUR), week, None, None]);
        assert_eq!(view.topics[&dead].config.retention, None);
    }

    #[test]
    fn topic_from_older_defaults_misses_only_what_it_inherits() {
        let mut view = cluster();
        let basis = view.settings.defaults();
        let earlier = create_modulo(&mut view, "earlier", basis.topic(None));
        let week = ConfigPatch { retention: Some(Some(RETENTION_DEFAULT)), ..Default::default() };
        let marks = view.own_limits(&"marked".parse().expect("a name"), &week);
        set(&mut view, ClusterDefault::Retention, None);
        let late = create_modulo(&mut view, "late", basis.topic(None));
        let marked = create_modulo(&mut view, "marked", basis.topic(None));
        apply(&mut view, Change::Set { updates: marks });
        let native = create(&mut view, "native", week);

        let missed = view.missed_defaults(&late, &basis);
        assert_eq!(missed.map(|patch| patch.retention), Some(Some(None)));
        for name in [earlier, marked, native] {
            assert_eq!(view.missed_defaults(&name, &basis), None, "{name}");
        }
    }

    #[test]
    fn topic_of_an_earlier_release_follows_only_a_higher_retention() {
        let mut upgraded = single_node_view();
        apply(&mut upgraded, Change::Raise { level: DEFAULTS_LEVEL - 1 });
        let old = create_modulo(&mut upgraded, "old", TopicConfig::default());
        let restore = ClusterRestore::new(&upgraded, None, Vec::new(), NOW);
        apply(&mut upgraded, Change::Raise { level: FEATURE_LEVEL });
        let mut restored = cluster();
        apply(&mut restored, Change::RestoreCluster(Box::new(restore)));

        for mut view in [upgraded, restored] {
            // A repeated creation does not make the topic a new one.
            create_modulo(&mut view, "old", TopicConfig::default());
            let mut raised = view.clone();
            set(&mut view, ClusterDefault::Retention, Some(3_600_000));
            set(&mut view, ClusterDefault::RetentionBytes, Some(1 << 20));
            assert_eq!(view.topics[&old].config, TopicConfig::default());

            set(&mut raised, ClusterDefault::Retention, None);
            set(&mut raised, ClusterDefault::Retention, Some(3_600_000));
            assert_eq!(raised.topics[&old].config.retention, None);
        }
    }

    #[test]
    fn shorter_expiry_counts_from_the_change() {
        let mut view = cluster();
        let id: SubscriptionId = "g".parse().expect("a name");
        apply(&mut view, Change::ExtendGroup { id: id.clone(), topics: vec![], at: WallTime(1) });
        set(&mut view, ClusterDefault::GroupExpiry, Some(3_600_000));
        assert_eq!(view.subscriptions[&id].delivery.lifetime(), Some(HOUR));
        assert_eq!(view.subscriptions.expired_by(NOW).count(), 0);
    }

    #[test]
    fn restored_cluster_has_the_defaults_of_its_backup() {
        let mut source = cluster();
        set(&mut source, ClusterDefault::Retention, None);
        let mut view = cluster();
        set(&mut view, ClusterDefault::Partitions, Some(3));
        let restore = ClusterRestore::new(&source, None, Vec::new(), NOW);
        apply(&mut view, Change::RestoreCluster(Box::new(restore)));
        assert_eq!(view.settings.defaults(), source.settings.defaults());
    }
}
