//! Selects the lines of a log by node, client, topic and partition.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};

use super::clients::ClientIds;
use super::words::has_word;

/// The lines that a user asks for. A line must match one entry of each list that is not empty;
/// topics and partitions count as one list.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogFilter {
    pub(crate) nodes: Vec<usize>,
    pub(crate) clients: Vec<String>,
    pub(crate) topics: Vec<TopicName>,
    pub(crate) partitions: Vec<PartitionName>,
    pub(crate) since: Duration,
}

/// A partition, by its id or as `TOPIC/NUMBER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PartitionName {
    Id(PartitionId),
    Numbered(TopicName, u32),
}

impl FromStr for PartitionName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = match text.split_once('/') {
            Some((topic, number)) => {
                let parts = topic.parse().ok().zip(number.parse().ok());
                parts.map(|(topic, number)| Self::Numbered(topic, number))
            }
            None => text.parse().ok().map(|id| Self::Id(PartitionId(id))),
        };
        name.ok_or("expected a partition id, or TOPIC/NUMBER")
    }
}

/// The kind of a line. Each kind passes the filters that would only remove its context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineKind {
    /// A fault or another action of the simulator. No filter removes it.
    World,
    /// A process starts, pauses or stops. Only the filter by node applies.
    Process,
    /// An election, or a change of the metadata. The filter by client does not apply.
    Change,
    /// An input, an effect, or an event of a client.
    Step,
}

/// A filter, and what the run has shown about the names in it.
#[derive(Debug)]
pub(super) struct LineSelector {
    pub(super) filter: LogFilter,
    pub(super) client_ids: ClientIds,
    /// The selected partitions, including those that have been deleted.
    partition_ids: BTreeSet<PartitionId>,
}

impl LineSelector {
    pub(super) fn new(filter: LogFilter) -> Self {
        let ids = filter.partitions.iter().filter_map(|name| match name {
            PartitionName::Id(id) => Some(*id),
            PartitionName::Numbered(..) => None,
        });
        let partition_ids = ids.collect();
        Self { filter, client_ids: ClientIds::default(), partition_ids }
    }

    /// Learns the ids of the selected topics' partitions.
    pub(super) fn on_view(&mut self, view: &View) {
        let LogFilter { topics, partitions, .. } = &self.filter;
        for one in view.partitions.values() {
            let name = PartitionName::Numbered(one.topic.clone(), one.number);
            if topics.contains(&one.topic) || partitions.contains(&name) {
                self.partition_ids.insert(one.id);
            }
        }
    }

    pub(super) fn selects(&self, kind: LineKind, source: &str, text: &str) -> bool {
        match kind {
            LineKind::World => true,
            LineKind::Process => self.has_node(source, text),
            LineKind::Change => self.has_node(source, text) && self.has_partition(source, text),
            LineKind::Step => self.selects(LineKind::Change, source, text) && self.has_client(text),
        }
    }

    fn has_node(&self, source: &str, text: &str) -> bool {
        // A source is a state machine with its node and shard, as in `shard 1.2`, or a partition.
        let own = source.split_once(' ').filter(|(what, _)| *what != "partition");
        let own = own.and_then(|(_, place)| place.split('.').next()?.parse::<usize>().ok());
        let matches = |node: &usize| match own {
            Some(own) => own == *node,
            None => ["machine ", "n"].iter().any(|word| has_word(text, &format!("{word}{node}"))),
        };
        self.filter.nodes.is_empty() || self.filter.nodes.iter().any(matches)
    }

    fn has_partition(&self, source: &str, text: &str) -> bool {
        let LogFilter { topics, partitions, .. } = &self.filter;
        let has_id = |id: &PartitionId| {
            let name = format!("partition {id}");
            source == name || has_word(text, &name) || text.contains(&format!("{id:?}"))
        };
        topics.is_empty() && partitions.is_empty()
            || topics.iter().any(|topic| has_word(text, topic.as_str()))
            || self.partition_ids.iter().any(has_id)
    }

    fn has_client(&self, text: &str) -> bool {
        let clients = &self.filter.clients;
        clients.is_empty() || clients.iter().any(|name| self.client_ids.concerns(text, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: [(LineKind, &str, &str); 7] = [
        (LineKind::World, "world", "all faults are healed"),
        (LineKind::Process, "machine 1", "starts"),
        (LineKind::Change, "partition 1", "'t0', led by machine 2 in epoch 1"),
        (LineKind::Step, "shard 1.3", "<- Stored([(PartitionId(1), 7)])"),
        (LineKind::Step, "shard 12", "<- Stored([(PartitionId(12), 7)])"),
        (LineKind::Step, "client", "machine 1: c0-1-0 at 0/3  # 't0', partition 1"),
        (LineKind::Step, "client", "Kafka client 4: error 0"),
    ];

    fn selected(filter: LogFilter) -> Vec<usize> {
        let selector = LineSelector::new(filter);
        let is_selected = |&at: &usize| selector.selects(LINES[at].0, LINES[at].1, LINES[at].2);
        (0..LINES.len()).filter(is_selected).collect()
    }

    #[test]
    fn filters_keep_their_lines_and_the_context() {
        let all = LogFilter::default;
        let partitions = || vec![PartitionName::Id(PartitionId(1))];
        let topics = vec!["t0".parse().expect("the name is valid")];
        assert_eq!(selected(all()).len(), LINES.len());
        assert_eq!(selected(LogFilter { nodes: vec![1], ..all() }), [0, 1, 3, 5]);
        assert_eq!(selected(LogFilter { partitions: partitions(), ..all() }), [0, 1, 2, 3, 5]);
        assert_eq!(selected(LogFilter { topics, ..all() }), [0, 1, 2, 5]);
        assert_eq!(selected(LogFilter { clients: vec!["4".to_owned()], ..all() }), [0, 1, 2, 6]);
        assert_eq!(
            selected(LogFilter { nodes: vec![2], partitions: partitions(), ..all() }),
            [0, 2]
        );
    }

    #[test]
    fn partition_is_an_id_or_a_topic_and_number() {
        assert_eq!("7".parse(), Ok(PartitionName::Id(PartitionId(7))));
        assert!(matches!("t0/2".parse(), Ok(PartitionName::Numbered(_, 2))));
        assert!(["t0", "t0/", "/1"].iter().all(|text| text.parse::<PartitionName>().is_err()));
    }
}
