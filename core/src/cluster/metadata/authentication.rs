//! The record that a cluster requires authentication (rule Z13).
//!
//! Each node turns authentication on by its own options. The record lets a node that has lost
//! those options, or never had them, find out that it must not serve clients.

use super::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use crate::level::SAFE_DEFAULTS_LEVEL;

/// The name of the cluster setting, which is present while authentication is required.
const SETTING: &str = "access.authentication";
/// The topic of the audit log, which is on by default with authentication.
const AUDIT_TOPIC: &str = "_audit";

impl View {
    /// Returns whether clients of this cluster have had to authenticate, and no node has turned
    /// that off since.
    #[must_use]
    pub fn requires_authentication(&self) -> bool {
        if self.level < SAFE_DEFAULTS_LEVEL {
            return self.has_signs_of_authentication();
        }
        self.settings.contains_key(&key())
    }

    /// Returns the write that records whether authentication is required. Returns `None` if the
    /// record is up to date, or the cluster's feature level has none.
    #[must_use]
    pub fn authentication_update(&self, is_required: bool) -> Option<SettingUpdate> {
        if self.level < SAFE_DEFAULTS_LEVEL || self.requires_authentication() == is_required {
            return None;
        }
        Some((key(), is_required.then_some(SettingValue::Flag(true))))
    }

    /// Creates the record for a cluster that has just reached the level that has it.
    pub(super) fn migrate_authentication(&mut self) {
        if self.has_signs_of_authentication() {
            self.settings.put(key(), Some(SettingValue::Flag(true)));
        }
    }

    /// Earlier levels have no record. An open cluster can have these signs too, but the mistake
    /// then only costs its operator a flag.
    fn has_signs_of_authentication(&self) -> bool {
        let policy = self.settings.access();
        let has_credentials = !policy.users.is_empty() || !policy.tokens.is_empty();
        has_credentials || self.topics.keys().any(|name| name.as_str() == AUDIT_TOPIC)
    }
}

fn key() -> SettingKey {
    let name = SETTING.parse().expect("a valid setting name");
    SettingKey { scope: SettingScope::Cluster, name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::{Change, single_node_view};
    use crate::cluster::topic::TopicConfig;

    fn apply(view: &mut View, change: Change) {
        view.apply(view.version.next(), &change);
        assert_eq!(view.check(), Ok(()));
    }

    fn cluster(level: u32, topic: &str) -> View {
        let mut view = single_node_view();
        apply(&mut view, Change::Raise { level });
        let name = topic.parse().expect("a valid topic name");
        apply(&mut view, Change::create_topic(name, TopicConfig::default()));
        view
    }

    fn record(view: &mut View, is_required: bool) {
        let update = view.authentication_update(is_required).expect("the record differs");
        apply(view, Change::Set { updates: vec![update] });
    }

    #[test]
    fn record_survives_a_snapshot_until_it_is_removed() {
        let mut view = cluster(SAFE_DEFAULTS_LEVEL, AUDIT_TOPIC);
        assert!(!view.requires_authentication(), "an audit log is no sign at this level");
        record(&mut view, true);
        let mut view = View::restore(&view.snapshot()).expect("the view is consistent");
        assert!(view.requires_authentication());
        assert_eq!(view.authentication_update(true), None);
        record(&mut view, false);
        assert!(!view.requires_authentication());
    }

    #[test]
    fn upgrade_records_the_signs_of_authentication_once() {
        for (topic, is_required) in [(AUDIT_TOPIC, true), ("orders", false)] {
            let mut view = cluster(SAFE_DEFAULTS_LEVEL - 1, topic);
            assert_eq!(view.requires_authentication(), is_required);
            assert_eq!(view.authentication_update(!is_required), None);
            apply(&mut view, Change::Raise { level: SAFE_DEFAULTS_LEVEL });
            assert_eq!(view.requires_authentication(), is_required);

            record(&mut view, !is_required);
            apply(&mut view, Change::Raise { level: SAFE_DEFAULTS_LEVEL });
            assert_eq!(view.requires_authentication(), !is_required);
        }
    }
}
