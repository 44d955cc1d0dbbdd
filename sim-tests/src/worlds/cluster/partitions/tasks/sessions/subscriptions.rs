//! The model of a session's subscriptions: which messages it must get, may get, and in what form.
//!
//! Each SUBSCRIBE has its own identifier, so a delivery names the version that selected it.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::tasks::mqtt::{
    DeliveryOptions, LogPosition, MqttSubscription, Operation, Qos, SubscriptionOptions,
    TopicFilter,
};

use super::inbox::CopyId;
use super::ledger::Entry;
use super::traffic::QOS_LEVELS;
use crate::plan::SimRng;

pub(super) const FILTERS: &[&str] =
    &["#", "a/#", "a/+", "+/b", "+/+", "a/b", "a", "+/b/#", "$a/#", "+/+/c"];
const SHARED_FILTER: &str = "$share/g/a/#";

#[derive(Clone, Default)]
pub(super) struct Subscriptions {
    /// Every subscription that the session has had.
    versions: Vec<Version>,
    last_identifier: u32,
}

#[derive(Clone)]
struct Version {
    filter: TopicFilter,
    options: SubscriptionOptions,
    /// The start of the first of the versions that have replaced each other.
    from: Vec<LogPosition>,
    /// The time by which the version had ended.
    ended: Option<Duration>,
    /// The session must get the messages that were created after this time.
    owed_since: Duration,
    /// With QoS 0: the end of the backlog that the version has taken over (rule H11).
    backlog_below: Vec<LogPosition>,
}

impl Version {
    fn matches(&self, entry: &Entry) -> bool {
        matches(self.filter.as_str(), entry.message.topic.as_str())
    }

    fn selects(&self, entry: &Entry, client: &str) -> bool {
        let is_own = entry.message.publisher.as_deref() == Some(client);
        self.matches(entry) && !(self.options.no_local && is_own)
    }

    fn copy_of(&self, entry: &Entry) -> CopyId {
        CopyId { number: entry.number, filter: self.filter.clone() }
    }

    fn keeps(&self, entry: &Entry) -> bool {
        let is_in_backlog = entry.delay.is_zero() && entry.is_below(&self.backlog_below);
        entry.message.qos > Qos::AtMostOnce && (self.options.qos > Qos::AtMostOnce || is_in_backlog)
    }
}

impl Subscriptions {
    /// Draws a SUBSCRIBE or an UNSUBSCRIBE, often for a filter that the session has.
    pub(super) fn draw_change(&mut self, ends: Vec<LogPosition>, rng: &mut SimRng) -> Operation {
        let known = Vec::from_iter(self.current().map(|version| version.filter.as_str()));
        let is_known = !known.is_empty() && rng.percent(60);
        let text = if is_known {
            rng.pick(&known)
        } else if rng.percent(10) {
            SHARED_FILTER
        } else {
            rng.pick(FILTERS)
        };
        let filter = text.parse().expect("a filter");
        if rng.percent(if is_known { 30 } else { 5 }) {
            return Operation::Unsubscribe(filter);
        }
        self.last_identifier += 1;
        let options = SubscriptionOptions {
            qos: rng.pick(QOS_LEVELS),
            no_local: rng.percent(20),
            retain_as_published: rng.percent(50),
            identifier: Some(self.last_identifier),
        };
        let from = rng.shuffled(ends.into_iter());
        Operation::Subscribe(MqttSubscription { filter, options, from })
    }

    /// Applies operations that have taken effect by `now`.
    pub(super) fn apply(&mut self, operations: &[Operation], has_cursors: bool, now: Duration) {
        for operation in operations {
            if let Operation::Unsubscribe(filter) = operation {
                self.end(filter, now);
            } else if let Operation::Subscribe(new) = operation {
                self.subscribe(new, has_cursors, now);
            }
        }
    }

    pub(super) fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.current().map(|version| &version.filter)
    }

    pub(super) fn equals(&self, stored: &[MqttSubscription]) -> bool {
        let stored = BTreeMap::from_iter(stored.iter().map(|it| (&it.filter, it.options)));
        stored == BTreeMap::from_iter(self.current().map(|it| (&it.filter, it.options)))
    }

    /// Returns the options of the subscriptions whose filters match a message.
    pub(super) fn matching(&self, entry: &Entry) -> Vec<SubscriptionOptions> {
        self.current().filter(|it| it.matches(entry)).map(|it| it.options).collect()
    }

    /// Returns the copies of a message that a persistent session must get.
    pub(super) fn owed(&self, entry: &Entry, client: &str) -> Vec<CopyId> {
        let is_owed = |it: &&Version| {
            it.owed_since < entry.created && it.keeps(entry) && it.selects(entry, client)
        };
        self.current().filter(is_owed).map(|it| it.copy_of(entry)).collect()
    }

    /// Returns the copy that a delivery is, or `None` unless it has the identifier of exactly one
    /// subscription that the session has had.
    pub(super) fn copy_of(&self, entry: &Entry, found: &DeliveryOptions) -> Option<CopyId> {
        Some(self.version_of(found)?.copy_of(entry))
    }

    /// Whether a message may be in the session's backlog.
    pub(super) fn may_be_marked(&self, entry: &Entry) -> bool {
        entry.delay.is_zero()
            && self
                .current()
                .any(|it| it.keeps(entry) && it.matches(entry) && !entry.is_below(&it.from))
    }

    /// Checks the form of a delivery. The error completes "the client got the message ...".
    pub(super) fn check(
        &self,
        entry: &Entry,
        client: &str,
        found: &DeliveryOptions,
        is_queued: bool,
    ) -> Result<(), String> {
        let version = self.version_of(found).expect("the delivery is a known copy");
        let filter = &version.filter;
        if !version.selects(entry, client) || (is_queued && entry.is_below(&version.from)) {
            return Err(format!("for the subscription {filter}, which does not select it"));
        }
        if version.ended.is_some_and(|at| at < entry.created) {
            return Err(format!("for a subscription {filter} that had ended"));
        }
        let qos = version.options.qos.min(entry.message.qos);
        let retain = version.options.retain_as_published && entry.message.retain;
        if found.qos != qos || (is_queued && qos == Qos::AtMostOnce) {
            return Err(format!("with the wrong QoS {}", found.qos.level()));
        }
        if found.retain != retain {
            return Err("with the wrong retain flag".to_owned());
        }
        Ok(())
    }

    fn version_of(&self, found: &DeliveryOptions) -> Option<&Version> {
        self.versions.iter().find(|it| it.options.identifier.as_slice() == found.identifiers)
    }

    fn current(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().filter(|version| version.ended.is_none())
    }

    fn end(&mut self, filter: &TopicFilter, now: Duration) -> Option<&Version> {
        let old = self.versions.iter_mut().find(|it| it.ended.is_none() && it.filter == *filter)?;
        old.ended = Some(now);
        Some(old)
    }

    fn subscribe(&mut self, new: &MqttSubscription, has_cursors: bool, now: Duration) {
        let mut version = Version {
            filter: new.filter.clone(),
            options: new.options,
            from: new.from.clone(),
            ended: None,
            owed_since: now,
            backlog_below: Vec::new(),
        };
        if let Some(old) = self.end(&new.filter, now) {
            version.from.clone_from(&old.from);
            let was_kept = old.options.qos > Qos::AtMostOnce;
            let is_kept = new.options.qos > Qos::AtMostOnce;
            if has_cursors && !is_kept {
                version.backlog_below.clone_from(if was_kept {
                    &new.from
                } else {
                    &old.backlog_below
                });
            }
            let is_wider =
                (is_kept && !was_kept) || (old.options.no_local && !new.options.no_local);
            if !is_wider {
                version.owed_since = old.owed_since;
            }
        }
        self.versions.push(version);
    }
}

/// Matches a filter by section 4.7 of MQTT 5, independently of the product.
pub(super) fn matches(filter: &str, name: &str) -> bool {
    if name.starts_with('$') != filter.starts_with('$') {
        return false;
    }
    let mut levels = name.split('/');
    for wanted in filter.split('/') {
        match levels.next() {
            _ if wanted == "#" => return true,
            Some(level) if wanted == "+" || wanted == level => {}
            Some(_) | None => return false,
        }
    }
    levels.next().is_none()
}
