//! Follows each published message through the cluster: from its publisher to the leader, to the
//! disks of the replicas, and to its readers or to the step that removes it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use sprawl_core::broker::event::{ShardEffect, ShardInput};
use sprawl_core::broker::log::{Record, WriteBatch};
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::Response;
use sprawl_core::ids::{ClusterId, EntryIndex, Offset, PartitionId};

use super::Lane;
use crate::event_log::Subject;
use crate::time::elapsed;

/// The number of reads and deliveries that are recorded for each message.
const READS_MAX: usize = 3;
/// The longest payload that names a message without an id.
const NAME_BYTES_MAX: usize = 40;

/// The effect of a step on a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum StepKind {
    /// A publish arrives from a client.
    Request,
    /// A client is told that the message is stored.
    Ack,
    /// A client is told anything else about its publish.
    Failure,
    /// A client gets the message.
    Read,
    /// A node sends the message, or news of it, to another.
    Send,
    /// A node writes the message, or syncs it.
    Disk,
    /// A copy is removed, or another message takes its offset.
    Loss,
}

/// One step of a message.
#[derive(Debug, Serialize)]
struct PathStep {
    at_us: u64,
    lane: usize,
    kind: StepKind,
    text: String,
    /// The position of the timeline's message that carries a `Send`.
    #[serde(skip_serializing_if = "Option::is_none")]
    flight: Option<usize>,
}

/// The steps of one message, and the places at which it was written.
#[derive(Debug, Default, Serialize)]
struct Path {
    steps: Vec<PathStep>,
    /// Each place is a partition, an entry and an offset.
    places: BTreeSet<(u64, u64, u64)>,
}

/// The messages in the log of one replica.
#[derive(Debug, Default)]
struct ReplicaLog {
    entries: BTreeMap<EntryIndex, BTreeSet<String>>,
    /// The entries that are not durable yet, each with the number of its write.
    unsynced: BTreeMap<EntryIndex, u64>,
    /// The entries that the replica has not reported as durable yet.
    unreported: BTreeSet<EntryIndex>,
}

/// The paths of all messages. It serializes as a map from each message's name to its path.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Paths {
    by_name: BTreeMap<String, Path>,
    #[serde(skip)]
    logs: BTreeMap<(Lane, PartitionId), ReplicaLog>,
    /// The message that was last written at each offset.
    #[serde(skip)]
    offsets: BTreeMap<(Option<ClusterId>, PartitionId, Offset), String>,
}

/// The position of a step: the lane, and the timeline's message that the step has just sent.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) lane: Lane,
    pub(super) flight: Option<usize>,
}

impl Paths {
    pub(super) fn on_input(&mut self, lane: Lane, input: &ShardInput, subject: &Subject) {
        let at = Place { lane, flight: None };
        if let ShardInput::Requested { .. } = input {
            for name in &subject.messages {
                self.add(name, at, StepKind::Request, "receives the publish".to_owned());
            }
        } else if let ShardInput::Stored(writes) = input {
            for &(partition, number) in writes {
                let log = self.logs.entry((lane, partition)).or_default();
                let synced = log.unsynced.extract_if(.., |_, write| *write <= number);
                let synced: Vec<_> = synced.map(|(index, _)| index).collect();
                self.add_for_entries(at, partition, synced, StepKind::Disk, "has synced");
            }
        }
    }

    pub(super) fn on_effect(
        &mut self,
        at: Place,
        cluster: Option<ClusterId>,
        effect: &ShardEffect,
        subject: &Subject,
    ) {
        if let ShardEffect::Store(batch) = effect {
            self.on_write(at, cluster, batch);
        } else if let ShardEffect::Tell { partition, message, .. } = effect {
            self.on_replica_message(at, *partition, message);
        } else if let ShardEffect::Call { .. } = effect {
            for name in &subject.messages {
                self.add(name, at, StepKind::Send, "forwards the publish".to_owned());
            }
        } else if let ShardEffect::Answer { answer, .. } = effect {
            for (name, response) in subject.messages.iter().zip(items(&answer.response)) {
                self.add(name, at, StepKind::Send, format!("answers: {}", outcome(response)));
            }
        } else if let ShardEffect::Reply { response, .. } = effect {
            self.on_reply(at, response, subject);
        } else if let ShardEffect::Erase { partition } = effect {
            let log = self.logs.remove(&(at.lane, *partition)).unwrap_or_default();
            for name in log.entries.values().flatten() {
                self.add(name, at, StepKind::Loss, "erases its replica".to_owned());
            }
        }
    }

    /// Records the end of a process. Its writes may survive it, but are never reported as synced.
    pub(super) fn on_exit(&mut self, lane: Lane, loses_power: bool) {
        let logs = self.logs.iter_mut().filter(|((own, _), _)| *own == lane);
        let unsynced = logs.map(|((_, id), log)| (*id, std::mem::take(&mut log.unsynced)));
        // Collecting empties every log's unsynced entries, also if the power stays on.
        let unsynced = Vec::from_iter(unsynced);
        if !loses_power {
            return;
        }
        for (partition, entries) in unsynced {
            let at = Place { lane, flight: None };
            let entries = entries.into_keys().collect();
            self.add_for_entries(at, partition, entries, StepKind::Loss, "has not synced");
        }
    }

    fn on_write(&mut self, at: Place, cluster: Option<ClusterId>, batch: &WriteBatch) {
        let partition = batch.partition;
        if let Some(last) = batch.cut_after {
            let log = self.logs.entry((at.lane, partition)).or_default();
            for (index, names) in log.entries.split_off(&last.next()) {
                for name in names {
                    self.add(&name, at, StepKind::Loss, format!("truncates entry {index}"));
                }
            }
        }
        for record in batch.records.iter().flat_map(|it| it.expand(partition)).flatten() {
            let Some(name) = name_of(&record) else { continue };
            let index = record.header().index;
            let offset = record.header().offset;
            let epoch = record.header().epoch;
            let place = (cluster, partition, offset);
            let text = format!("writes it as entry {index}, offset {offset}, in epoch {epoch}");
            let path = self.add(&name, at, StepKind::Disk, text);
            path.places.insert((partition.0, index.0, offset.0));
            if let Some(other) = self.offsets.insert(place, name.clone()).filter(|old| *old != name)
            {
                let text = format!("writes {name} at the same offset, {offset}, in epoch {epoch}");
                self.add(&other, at, StepKind::Loss, text);
            }
            let log = self.logs.entry((at.lane, partition)).or_default();
            log.entries.entry(index).or_default().insert(name);
            log.unsynced.insert(index, batch.number);
            log.unreported.insert(index);
        }
    }

    fn on_replica_message(&mut self, at: Place, partition: PartitionId, message: &ReplicaMessage) {
        if let ReplicaMessage::Append { records, .. } | ReplicaMessage::Older { records, .. } =
            message
        {
            let entries = records.iter().flat_map(|bytes| Record::open(partition, bytes.clone()));
            for record in entries.flat_map(|entry| entry.expand(partition)).flatten() {
                let Some(name) = name_of(&record) else { continue };
                let text = format!("replicates entry {}", record.header().index);
                self.add(&name, at, StepKind::Send, text);
            }
        } else if let ReplicaMessage::AppendAnswer { durable, .. } = message {
            let log = self.logs.entry((at.lane, partition)).or_default();
            let reported = log.unreported.extract_if(..=*durable, |_| true).collect();
            self.add_for_entries(at, partition, reported, StepKind::Send, "confirms");
        }
    }

    fn on_reply(&mut self, at: Place, response: &Response, subject: &Subject) {
        for (name, response) in subject.messages.iter().zip(items(response)) {
            let is_ack = matches!(response, Response::Published { .. });
            let kind = if is_ack { StepKind::Ack } else { StepKind::Failure };
            self.add(name, at, kind, format!("tells the publisher: {}", outcome(response)));
        }
        if let Response::Fetched { records, .. } = response {
            records.iter().for_each(|record| self.on_read(at, record, "returns it to a reader"));
        } else if let Response::Pulled(all) = response {
            all.iter().for_each(|one| self.on_read(at, &one.record, "delivers it to a subscriber"));
        }
    }

    fn on_read(&mut self, at: Place, record: &Record, what: &str) {
        let Some(name) = name_of(record) else { return };
        let steps = self.by_name.get(&name).map_or(&[][..], |path| &path.steps);
        if steps.iter().filter(|step| step.kind == StepKind::Read).count() < READS_MAX {
            self.add(
                &name,
                at,
                StepKind::Read,
                format!("{what} at offset {}", record.header().offset),
            );
        }
    }

    /// Adds a step to the messages that a replica holds in `entries`.
    fn add_for_entries(
        &mut self,
        at: Place,
        partition: PartitionId,
        entries: Vec<EntryIndex>,
        kind: StepKind,
        verb: &str,
    ) {
        for index in entries {
            let log = self.logs.get(&(at.lane, partition));
            for name in log.and_then(|log| log.entries.get(&index)).cloned().unwrap_or_default() {
                self.add(&name, at, kind, format!("{verb} entry {index}"));
            }
        }
    }

    fn add(&mut self, name: &str, at: Place, kind: StepKind, text: String) -> &mut Path {
        let path = self.by_name.entry(name.to_owned()).or_default();
        let at_us = elapsed().as_micros() as u64;
        let lane = at.lane.number();
        path.steps.push(PathStep { at_us, lane, kind, text, flight: at.flight });
        path
    }
}

/// Returns the id of a record's message, or else its payload if that is short text.
fn name_of(record: &Record) -> Option<String> {
    let Ok(Some(message)) = record.message() else { return None };
    let payload = message.payload.filter(|payload| payload.len() <= NAME_BYTES_MAX);
    let text = payload.and_then(|payload| String::from_utf8(payload.to_vec()).ok());
    let text = text.filter(|text| !text.is_empty() && !text.contains(char::is_control));
    message.id.map(|id| id.to_string()).or(text)
}

/// Returns the response to each message of a publish. One response may stand for a whole batch.
fn items(response: &Response) -> impl Iterator<Item = &Response> {
    let all =
        if let Response::Batch(all) = response { all } else { std::slice::from_ref(response) };
    all.iter().cycle()
}

fn outcome(response: &Response) -> String {
    if let Response::Published { offset, duplicate, .. } = response {
        format!("{}stored at offset {offset}", if *duplicate { "already " } else { "" })
    } else if let Response::Refused(reason) = response {
        format!("refused, {reason:?}")
    } else {
        "the outcome is unknown".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, Header, Message};

    use super::*;

    const PARTITION: PartitionId = PartitionId(1);

    fn write(paths: &mut Paths, machine: usize, id: &str, cut_after: Option<EntryIndex>) {
        let (time, timing) = Default::default();
        let header = Header {
            epoch: Default::default(),
            index: EntryIndex(5),
            offset: Offset(3),
            time,
            is_message: true,
            timing,
        };
        let id = id.parse().expect("the id is valid");
        let body = Body::Message(Message::published(id, ""));
        let records = vec![Record::seal(PARTITION, header, &body)];
        let batch = WriteBatch { number: 7, records, cut_after, ..WriteBatch::of(PARTITION) };
        let at = Place { lane: Lane::Machine(machine), flight: None };
        paths.on_effect(at, None, &ShardEffect::Store(batch), &Subject::default());
    }

    fn texts<'a>(paths: &'a Paths, name: &str) -> Vec<&'a str> {
        paths.by_name[name].steps.iter().skip(1).map(|step| step.text.as_str()).collect()
    }

    #[test]
    fn path_shows_how_a_message_was_replaced_and_truncated() {
        let mut paths = Paths::default();
        write(&mut paths, 0, "a", None);
        let stored = ShardInput::Stored(vec![(PARTITION, 7)]);
        paths.on_input(Lane::Machine(0), &stored, &Subject::default());
        write(&mut paths, 1, "b", None);
        paths.on_exit(Lane::Machine(1), true);
        assert_eq!(texts(&paths, "b"), ["has not synced entry 5"]);
        write(&mut paths, 0, "b", Some(EntryIndex(4)));
        let replaced = "writes b at the same offset, 3, in epoch 0";
        assert_eq!(texts(&paths, "a"), ["has synced entry 5", replaced, "truncates entry 5"]);
    }
}
