//! Summarizes the changes of the metadata that an operator looks for in the log after an incident.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::metadata::{Partition, View};
use crate::ids::{DiskId, PartitionId};

/// The maximum number of names in one summary.
const NAMES_MAX: usize = 10;

/// A kind of change. Summaries come in this order, so a condition precedes its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Leaderless,
    LeaderChanged,
    UncleanElection,
    LeaderRestored,
    UnderReplicated,
    Replicated,
    TopicDeleted,
    SubscriptionDeleted,
    GroupDeleted,
    NodeRemoved,
}

/// The changes of one kind. It displays as the first names and the number of the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The number of changes.
    pub count: usize,
    /// For a condition of partitions and for its end, the number of partitions that have it now.
    pub remaining: Option<usize>,
    kind: Kind,
    names: Vec<String>,
}

impl Summary {
    /// Returns the text of the log line.
    #[must_use]
    pub fn message(&self) -> &'static str {
        match self.kind {
            Kind::Leaderless => "partitions have no leader",
            Kind::LeaderChanged => "partition leaders changed",
            Kind::UncleanElection => "elected leaders that may lack acknowledged messages",
            Kind::LeaderRestored => "partitions have a leader again",
            Kind::UnderReplicated => "partitions are under-replicated",
            Kind::Replicated => "partitions are no longer under-replicated",
            Kind::TopicDeleted => "deleted topics",
            Kind::SubscriptionDeleted => "deleted subscriptions",
            Kind::GroupDeleted => "deleted consumer groups",
            Kind::NodeRemoved => "removed nodes from the cluster",
        }
    }

    /// Returns whether the changes put availability or data at risk.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        matches!(self.kind, Kind::Leaderless | Kind::UncleanElection | Kind::UnderReplicated)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names.join(", "))?;
        match self.count.saturating_sub(self.names.len()) {
            0 => Ok(()),
            others => write!(f, " and {others} more"),
        }
    }
}

/// Compares successive views. The first one reports the conditions that already hold.
#[derive(Debug, Default)]
pub struct ChangeSummarizer {
    view: Arc<View>,
    leaderless: BTreeSet<PartitionId>,
    under_replicated: BTreeSet<PartitionId>,
    pending: BTreeMap<Kind, Summary>,
}

impl ChangeSummarizer {
    /// Notes the changes since the previous view. Unless a node has changed, the cost is
    /// proportional to them.
    pub fn observe(&mut self, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.view, view.clone());
        for change in before.partitions.diff(&view.partitions) {
            match change {
                DiffItem::Add(_, new) => self.check_conditions(new, view),
                DiffItem::Update { old: (_, old), new: (_, new) } => {
                    // The restore of a whole cluster reuses the ids of the partitions it replaces.
                    if (&old.topic, old.number) == (&new.topic, new.number) {
                        self.check_leader(old, new, view);
                    } else {
                        self.on_removed(old, view);
                    }
                    self.check_conditions(new, view);
                }
                DiffItem::Remove(_, old) => self.on_removed(old, view),
            }
        }
        if *before.nodes != *view.nodes || before.level != view.level {
            view.partitions.values().for_each(|one| self.check_conditions(one, view));
            for (_, node) in before.nodes.iter().filter(|(id, _)| !view.nodes.contains_key(*id)) {
                self.note(Kind::NodeRemoved, || node.name.clone());
            }
        }
        for change in before.subscriptions.diff(&view.subscriptions) {
            let id = match change {
                DiffItem::Remove(id, _) => id,
                DiffItem::Update { old, new } if old.1.created != new.1.created => old.0,
                DiffItem::Add(..) | DiffItem::Update { .. } => continue,
            };
            let kind = if before.settings.is_group(id) {
                Kind::GroupDeleted
            } else {
                Kind::SubscriptionDeleted
            };
            self.note(kind, || id.to_string());
        }
    }

    /// Returns whether there is nothing to take.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns one summary for each kind of change since the previous call.
    pub fn take(&mut self) -> Vec<Summary> {
        let mut all: Vec<Summary> = std::mem::take(&mut self.pending).into_values().collect();
        for summary in &mut all {
            if matches!(summary.kind, Kind::Leaderless | Kind::LeaderRestored) {
                summary.remaining = Some(self.leaderless.len());
            } else if matches!(summary.kind, Kind::UnderReplicated | Kind::Replicated) {
                summary.remaining = Some(self.under_replicated.len());
            }
        }
        all
    }

    fn check_leader(&mut self, old: &Partition, new: &Partition, view: &View) {
        let name = || {
            let from = node_name(view, old.leader);
            let to = node_name(view, new.leader);
            format!("{} ({from} to {to})", label(new))
        };
        if new.leader != old.leader {
            self.note(Kind::LeaderChanged, name);
        }
        if new.trusted > old.trusted {
            self.note(Kind::UncleanElection, name);
        }
    }

    fn check_conditions(&mut self, one: &Partition, view: &View) {
        let has_begun = view.is_leaderless(one);
        if set_member(&mut self.leaderless, one.id, has_begun) {
            self.note(if has_begun { Kind::Leaderless } else { Kind::LeaderRestored }, || {
                label(one)
            });
        }
        let has_begun = view.is_under_replicated(one);
        if set_member(&mut self.under_replicated, one.id, has_begun) {
            if has_begun {
                self.note(Kind::UnderReplicated, || with_missing_replicas(one, view));
            } else {
                self.note(Kind::Replicated, || label(one));
            }
        }
    }

    fn on_removed(&mut self, old: &Partition, view: &View) {
        self.leaderless.remove(&old.id);
        if self.under_replicated.remove(&old.id) {
            self.note(Kind::Replicated, || format!("{} (deleted)", label(old)));
        }
        // The name may exist again. Only an unsafe recovery replaces a partition within its topic.
        if old.number == 0 && !view.partitions.has_replaced(old.id) {
            self.note(Kind::TopicDeleted, || old.topic.to_string());
        }
    }

    fn note(&mut self, kind: Kind, name: impl FnOnce() -> String) {
        let empty = Summary { count: 0, remaining: None, kind, names: Vec::new() };
        let summary = self.pending.entry(kind).or_insert(empty);
        summary.count += 1;
        if summary.names.len() < NAMES_MAX {
            summary.names.push(name());
        }
    }
}

/// Adds or removes a member. Returns whether the set has changed.
fn set_member(set: &mut BTreeSet<PartitionId>, id: PartitionId, is_member: bool) -> bool {
    if is_member { set.insert(id) } else { set.remove(&id) }
}

fn label(partition: &Partition) -> String {
    format!("{}/{}", partition.topic, partition.number)
}

fn with_missing_replicas(partition: &Partition, view: &View) -> String {
    let is_complete = |disk| partition.member(disk).is_some_and(|member| member.is_electable());
    let replicas = partition.replicas.iter().copied();
    let missing = replicas.filter(|&disk| !view.nodes.is_up(disk) || !is_complete(disk));
    let missing: Vec<String> = missing.map(|disk| node_name(view, disk)).collect();
    match missing.is_empty() {
        true => label(partition),
        false => format!("{} (lacks {})", label(partition), missing.join(" and ")),
    }
}

fn node_name(view: &View, disk: DiskId) -> String {
    let name = view.nodes.get(&disk).map(|node| node.name.clone());
    let name = name.or_else(|| view.nodes.retired().get(&disk).map(|node| node.name.clone()));
    name.unwrap_or_else(|| disk.to_string())
}
