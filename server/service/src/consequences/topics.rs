//! The consequences of deleting a topic, purging it, or lowering its limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join;
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::Refused;
use sprawl_core::ids::{NUMBER_MAX, Offset, TopicName};

use super::messages::{PartitionCut, Removal, Unread};
use super::{ConsequenceReport, Consequences, counted};
use crate::authorization::{HIDDEN_NAME, Need};
use crate::topics::{TopicInfo, check_not_internal, check_purge_range, planned_config};
use crate::{Caller, ServiceError};

const HIDDEN: &str = "clients that you may not see also use this topic";
const UNCOUNTED: &str = "a partition has not reported, so its messages cannot be counted";

/// A change that may delete messages of a topic.
#[derive(Clone, Debug)]
pub enum TopicDeletion {
    /// The deletion of the topic.
    Whole,
    /// A purge.
    Purge {
        /// Limits it to one partition.
        partition: Option<u32>,
        /// Limits it to the messages below this offset.
        before: Option<Offset>,
    },
    /// A change of the settings.
    Settings {
        /// The new values.
        patch: Box<ConfigPatch>,
        /// The names of the settings that return to their defaults.
        reset: Vec<String>,
    },
}

/// What a [`TopicDeletion`] does to one topic.
#[derive(Clone, Copy, Debug, Default)]
struct Plan {
    removal: Removal,
    deletes_topic: bool,
    /// Whether the messages that stay now are removed sooner than before.
    lowers_limit: bool,
    starts_compaction: bool,
}

impl Consequences<'_> {
    /// Reports the messages that a change of a topic deletes, and the clients that depend on them.
    pub async fn of_topic(
        self,
        caller: &Caller,
        name: &TopicName,
        deletion: TopicDeletion,
    ) -> Result<ConsequenceReport, ServiceError> {
        self.service.access().authorize(caller, Need::Topics(Action::Manage, name.as_str()))?;
        check_not_internal(name)?;
        let mut report = self.begin_report().await;
        let topic = self.service.topics().describe(caller, name).await?;
        let plan = Plan::new(&topic, deletion)?;
        let removes_now = plan.removal.below.is_some() || plan.lowers_limit;
        if !removes_now && !plan.starts_compaction {
            return Ok(ConsequenceReport::default());
        }
        let cuts = self.cut_partitions(&topic, plan.removal).await;
        report_messages(&mut report, &topic, plan, cuts.as_deref());
        if plan.deletes_topic || !report.consequences.is_empty() {
            self.report_subscriptions(&mut report, &topic, plan, cuts.as_deref()).await;
            self.report_actors(&mut report, caller, name, plan).await?;
            if self.service.mqtt().may_use_topic(name) {
                self.report_mqtt(&mut report, caller, name, plan).await;
            }
        }
        Ok(report)
    }

    async fn report_subscriptions(
        self,
        report: &mut ConsequenceReport,
        topic: &TopicInfo,
        plan: Plan,
        cuts: Option<&[PartitionCut<'_>]>,
    ) {
        let view = &topic.view;
        let all = view.subscriptions.by_topic().get(&topic.topic.name);
        if all.is_some_and(|all| all.len() > topic.subscribers().len()) {
            report.omit(HIDDEN);
        }
        let mut subscriptions: Vec<Arc<Subscription>> = Vec::new();
        for id in topic.subscribers() {
            subscriptions.extend(view.subscriptions.get(id).cloned());
        }
        let counts = match cuts {
            Some(cuts) => self.count_unread(topic, cuts, &subscriptions).await,
            None => BTreeMap::new(),
        };
        for id in topic.subscribers() {
            let unread = counts.get(id).copied();
            if unread.is_none() {
                report.omit(UNCOUNTED);
            }
            let Some(effect) = describe_unread(unread, plan) else { continue };
            let kind = if view.settings.is_group(id) { "group" } else { "subscription" };
            let count = unread.map(|unread| unread.removed);
            report.add(kind, id.as_str(), count, format!("{kind} {id} {effect}"));
        }
    }

    async fn report_actors(
        self,
        report: &mut ConsequenceReport,
        caller: &Caller,
        topic: &TopicName,
        plan: Plan,
    ) -> Result<(), ServiceError> {
        for status in self.service.actors().list(caller, Some(topic)).await? {
            let actor = status.actor;
            let kind = actor.kind;
            let name = &actor.name;
            let reads = actor.reads.contains(topic);
            let detail = match (kind, reads, plan.deletes_topic) {
                ("dead_letters", true, _) | (_, false, false) => continue,
                _ if name == HIDDEN_NAME => {
                    report.omit(HIDDEN);
                    continue;
                }
                ("dead_letters", false, true) => {
                    format!("topic {name} sends its dead letters here")
                }
                ("job", true, true) => format!("job {name} reads this topic, and fails without it"),
                (_, true, true) => format!("{kind} {name} reads this topic, and loses its input"),
                (_, false, true) => {
                    format!("{kind} {name} writes this topic, and loses its output")
                }
                (_, true, false) => {
                    format!("{kind} {name} misses the deleted messages that it has not read yet")
                }
            };
            report.add(kind, name, None, detail);
        }
        Ok(())
    }

    async fn report_mqtt(
        self,
        report: &mut ConsequenceReport,
        caller: &Caller,
        topic: &TopicName,
        plan: Plan,
    ) {
        let mqtt = self.service.mqtt();
        // The table of retained messages has copies, which only the end of their topic removes.
        let retained = async {
            if plan.deletes_topic { Some(mqtt.count_retained(topic).await) } else { None }
        };
        let (retained, sessions) = join(retained, mqtt.count_subscribers(topic)).await;
        let bound = |is_complete| if is_complete { "" } else { "at least " };
        if let Some(retained) = retained {
            if !retained.is_complete {
                report.omit("not all retained MQTT messages could be counted");
            }
            if retained.count > 0 {
                let count = counted(retained.count, "retained MQTT message");
                let detail = format!("this deletes {}{count}", bound(retained.is_complete));
                report.add("mqtt_retained", topic.as_str(), Some(retained.count), detail);
            }
        }
        if !sessions.is_complete {
            report.omit("not all MQTT sessions could be counted");
        }
        if sessions.count == 0 {
            return;
        }
        if !self.service.access().permits(caller, Need::MONITOR) {
            return report.omit(HIDDEN);
        }
        let count = counted(sessions.count, "MQTT session");
        let bound = bound(sessions.is_complete);
        let detail = format!("{bound}{count} of this topic may lose undelivered messages");
        report.add("mqtt_sessions", topic.as_str(), Some(sessions.count), detail);
    }
}

impl Plan {
    fn new(topic: &TopicInfo, deletion: TopicDeletion) -> Result<Self, ServiceError> {
        let name = &topic.topic.name;
        let end = Offset(NUMBER_MAX);
        match deletion {
            TopicDeletion::Whole => {
                let removal = Removal { below: Some(end), ..Removal::default() };
                Ok(Self { removal, deletes_topic: true, ..Self::default() })
            }
            TopicDeletion::Purge { partition, before } => {
                check_purge_range(partition, before)?;
                if let Some(number) = partition.filter(|it| *it as usize >= topic.partitions.len())
                {
                    return Err(Refused::NoPartition(name.clone(), number).into());
                }
                let below = Some(before.unwrap_or(end));
                let removal = Removal { partition, below, ..Removal::default() };
                Ok(Self { removal, ..Self::default() })
            }
            TopicDeletion::Settings { patch, reset } => {
                let old = &topic.topic.config;
                let new = planned_config(&topic.view, name, *patch, reset)?;
                let older_than = lowered(old.retention, new.retention);
                let bytes_max = lowered(old.retention_bytes, new.retention_bytes);
                Ok(Self {
                    removal: Removal { older_than, bytes_max, ..Removal::default() },
                    deletes_topic: false,
                    lowers_limit: older_than.is_some() || bytes_max.is_some(),
                    starts_compaction: new.compaction && !old.compaction,
                })
            }
        }
    }

    /// Returns whether it removes whole partitions, whose counts are exact.
    fn is_exact(self) -> bool {
        self.removal.below == Some(Offset(NUMBER_MAX))
    }
}

/// Returns the new limit if it is lower than the old one. `None` is no limit.
fn lowered<T: Copy + Ord>(old: Option<T>, new: Option<T>) -> Option<T> {
    new.filter(|new| old.is_none_or(|old| *new < old))
}

fn report_messages(
    report: &mut ConsequenceReport,
    topic: &TopicInfo,
    plan: Plan,
    cuts: Option<&[PartitionCut<'_>]>,
) {
    let name = topic.topic.name.as_str();
    let Some(cuts) = cuts else {
        report.omit(UNCOUNTED);
        let detail = format!("this may delete messages in topic {name}");
        return report.add("messages", name, None, detail);
    };
    let removed: u64 = cuts.iter().map(|cut| cut.removed).sum();
    let total = topic.message_count();
    if removed > 0 {
        let about = if plan.is_exact() { "" } else { "about " };
        let amount = match total {
            Some(total) => format!("{removed} of {}", counted(total, "message")),
            None => counted(removed, "message"),
        };
        let detail = format!("this deletes {about}{amount} in topic {name}");
        report.add("messages", name, Some(removed), detail);
    }
    let Some(kept) = total.map(|total| total.saturating_sub(removed)).filter(|kept| *kept > 0)
    else {
        return;
    };
    let messages = counted(kept, if removed > 0 { "other message" } else { "message" });
    if plan.lowers_limit {
        let detail = format!("the lower limit shortens the life of {messages} in topic {name}");
        report.add("retention", name, Some(kept), detail);
    }
    if plan.starts_compaction {
        let detail = format!(
            "of the {messages} in topic {name}, compaction deletes all but the newest of each key"
        );
        report.add("compaction", name, Some(kept), detail);
    }
}

/// Describes the effect on a subscription, if there is one.
fn describe_unread(unread: Option<Unread>, plan: Plan) -> Option<String> {
    let Some(Unread { total, removed }) = unread else {
        return Some("may lose unread messages".to_owned());
    };
    let all = counted(total, "unread message");
    if removed > 0 && plan.is_exact() {
        Some(format!("loses {all}"))
    } else if removed > 0 {
        let scope = if plan.removal.partition.is_some() { " in this partition" } else { "" };
        Some(format!("loses up to {removed} of its {all}{scope}"))
    } else if plan.deletes_topic {
        Some("has read every message, and loses its position".to_owned())
    } else if total > 0 && (plan.lowers_limit || plan.starts_compaction) {
        Some(format!("has {all}, which it may lose unless it reads in time"))
    } else {
        None
    }
}
