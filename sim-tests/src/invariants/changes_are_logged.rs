//! ChangesAreLogged: the lines that a node logs about the cluster agree with its views.
//!
//! A node finds the changes incrementally. This checker compares two views in full.

use std::collections::BTreeSet;
use std::sync::Arc;

use sprawl_core::cluster::change_summary::{ChangeSummarizer, Summary};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::{PartitionId, TopicName};

use super::Findings;

/// The most changes that a line names.
const NAMES_MAX: usize = 10;

/// A partition's id, topic and number. The id is not enough, because a restore may reuse it.
type Identity = (PartitionId, TopicName, u32);

/// Summarizes the newest views as a node would.
#[derive(Debug, Default)]
pub(crate) struct ChangesAreLogged {
    summarizer: ChangeSummarizer,
}

/// A line that the log must have, unless `names` is empty.
struct Line {
    message: &'static str,
    names: Vec<String>,
    remaining: Option<usize>,
}

impl ChangesAreLogged {
    /// Checks the lines about a view. `before` is the view of the previous call.
    pub(crate) fn on_view(&mut self, before: &View, after: &Arc<View>, findings: &Findings) {
        self.summarizer.observe(after);
        let logged = self.summarizer.take();
        let mut expected = Vec::from(condition_lines(before, after));
        expected.extend(leader_lines(before, after));
        expected.extend(removal_lines(before, after));
        expected.push(deleted_topics(before, after));
        if let Some(difference) = difference(&expected, &logged) {
            let detail = format!("at version {}, the log {difference}", after.version);
            findings.violated("ChangesAreLogged", detail);
        }
    }

    /// Starts again from an empty view.
    pub(crate) fn on_unsafe_recovery(&mut self) {
        *self = Self::default();
    }
}

/// Describes the first line that is missing, wrong or unexpected.
fn difference(expected: &[Line], logged: &[Summary]) -> Option<String> {
    let expected: Vec<&Line> = expected.iter().filter(|line| !line.names.is_empty()).collect();
    for Line { message, names, remaining } in &expected {
        let Some(summary) = logged.iter().find(|summary| summary.message() == *message) else {
            return Some(format!("lacks '{message}' for {}", names.join(", ")));
        };
        let text = summary.to_string();
        let is_named = |name: &String| names.len() > NAMES_MAX || text.contains(name.as_str());
        if summary.count != names.len()
            || summary.remaining != *remaining
            || !names.iter().all(is_named)
        {
            return Some(format!(
                "has '{message}' for {text} with {:?} remaining, instead of {} with {remaining:?}",
                summary.remaining,
                names.join(", ")
            ));
        }
    }
    let is_expected = |summary: &Summary| expected.iter().any(|it| it.message == summary.message());
    let unexpected = logged.iter().find(|summary| !is_expected(summary))?;
    Some(format!("has '{}' for {unexpected} without such a change", unexpected.message()))
}

/// Returns the lines about partitions that begin or cease to be leaderless or under-replicated.
fn condition_lines(before: &View, after: &View) -> [Line; 4] {
    let line = |message, partitions: BTreeSet<Identity>, view: &View, remaining: usize| {
        let partitions = partitions.iter().filter_map(|one| find(view, one));
        Line { message, names: partitions.map(label).collect(), remaining: Some(remaining) }
    };
    let was_leaderless = partitions_where(before, View::is_leaderless);
    let leaderless = partitions_where(after, View::is_leaderless);
    let was_short = partitions_where(before, View::is_under_replicated);
    let short = partitions_where(after, View::is_under_replicated);
    [
        line("partitions have no leader", &leaderless - &was_leaderless, after, leaderless.len()),
        // A deleted partition regains no leader, but it does cease to be under-replicated.
        line(
            "partitions have a leader again",
            &was_leaderless - &leaderless,
            after,
            leaderless.len(),
        ),
        line("partitions are under-replicated", &short - &was_short, after, short.len()),
        line("partitions are no longer under-replicated", &was_short - &short, before, short.len()),
    ]
}

fn leader_lines(before: &View, after: &View) -> [Line; 2] {
    let mut changed = Vec::new();
    let mut unclean = Vec::new();
    for new in after.partitions.values() {
        let Some(old) = find(before, &identity(new)) else { continue };
        if new.leader != old.leader {
            changed.push(label(new));
        }
        if new.trusted > old.trusted {
            unclean.push(label(new));
        }
    }
    [
        event_line("partition leaders changed", changed),
        event_line("elected leaders that may lack acknowledged messages", unclean),
    ]
}

/// Returns the lines about subscriptions, groups and nodes that are gone.
fn removal_lines(before: &View, after: &View) -> [Line; 3] {
    let mut subscriptions = Vec::new();
    let mut groups = Vec::new();
    for (id, old) in before.subscriptions.iter() {
        if after.subscriptions.get(id).is_none_or(|new| new.created != old.created) {
            let deleted =
                if before.settings.is_group(id) { &mut groups } else { &mut subscriptions };
            deleted.push(id.to_string());
        }
    }
    let removed = before.nodes.iter().filter(|(disk, _)| !after.nodes.contains_key(*disk));
    let removed = removed.map(|(_, node)| node.name.clone()).collect();
    [
        event_line("deleted subscriptions", subscriptions),
        event_line("deleted consumer groups", groups),
        event_line("removed nodes from the cluster", removed),
    ]
}

/// Returns the line about topics that are gone, or that were created again.
fn deleted_topics(before: &View, after: &View) -> Line {
    let mut names = Vec::new();
    for (name, old) in &before.topics {
        let first = old.partitions.first();
        let is_gone = after.topics.get(name).is_none_or(|new| new.partitions.first() != first);
        // An unsafe recovery replaces lost partitions within their topics.
        if is_gone && first.and_then(|range| after.partitions.heir(range.partition)).is_none() {
            names.push(name.to_string());
        }
    }
    event_line("deleted topics", names)
}

fn event_line(message: &'static str, names: Vec<String>) -> Line {
    Line { message, names, remaining: None }
}

fn partitions_where(view: &View, holds: fn(&View, &Partition) -> bool) -> BTreeSet<Identity> {
    view.partitions.values().filter(|one| holds(view, one)).map(|one| identity(one)).collect()
}

fn identity(partition: &Partition) -> Identity {
    (partition.id, partition.topic.clone(), partition.number)
}

fn find<'a>(view: &'a View, wanted: &Identity) -> Option<&'a Partition> {
    view.partitions.get(&wanted.0).map(Arc::as_ref).filter(|one| identity(one) == *wanted)
}

fn label(partition: &Partition) -> String {
    format!("{}/{}", partition.topic, partition.number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_without_a_line_is_reported() {
        assert_eq!(difference(&[event_line("deleted topics", Vec::new())], &[]), None);
        let deleted = event_line("deleted topics", vec!["orders".to_owned()]);
        let found = difference(&[deleted], &[]);
        assert_eq!(found.as_deref(), Some("lacks 'deleted topics' for orders"));
    }
}
