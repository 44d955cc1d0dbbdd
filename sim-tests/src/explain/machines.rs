//! Describes the inputs and effects of shards, and metadata changes, for the timeline.

use sprawl_core::broker::event::{ArchiveDone, ShardEffect, ShardInput};
use sprawl_core::broker::log::WriteBatch;
use sprawl_core::broker::replication::message::ReplicaMessage;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, PartitionId, ShardId};

use super::paths::Place;
use super::{EventCategory, Lane, Timeline, machine_at};
use crate::event_log::Subject;

/// Records a shard's input.
pub(crate) fn record_shard_input(
    timeline: &Timeline,
    at: Lane,
    shard: ShardId,
    input: &ShardInput,
) {
    let subject = timeline.with_data(|data, _| {
        let subject = data.requests.entry(at).or_default().on_shard_input(shard, input);
        data.paths.on_input(at, input, &subject);
        subject
    });
    if let Some(subject) = subject {
        record_input(timeline, at, shard, input, &subject);
    }
}

/// Records a shard's effects.
pub(crate) fn record_shard_effects(
    timeline: &Timeline,
    lane: Lane,
    shard: ShardId,
    effects: &[ShardEffect],
) {
    for effect in effects {
        let before = timeline.with_data(|data, _| {
            let requests = data.requests.entry(lane).or_default();
            (requests.on_shard_effect(shard, effect), requests.cluster(), data.flights.len())
        });
        let Some((subject, cluster, flights)) = before else { return };
        record_effect(timeline, lane, shard, effect, &subject);
        timeline.with_data(|data, _| {
            let flight = (data.flights.len() > flights).then_some(flights);
            data.paths.on_effect(Place { lane, flight }, cluster, effect, &subject);
        });
    }
}

fn record_input(
    timeline: &Timeline,
    at: Lane,
    shard: ShardId,
    input: &ShardInput,
    subject: &Subject,
) {
    match input {
        ShardInput::Requested { request: Request::Describe, .. } => {}
        ShardInput::Requested { id, request } => {
            timeline.record(at, EventCategory::Client, subject.partition(), || {
                format!("request {}: {}", id.0, subject.describe(request))
            });
        }
        ShardInput::Asked { id, ask, .. } => timeline.on_request(at, (shard, *id), ask),
        ShardInput::Called { result: Ok(answer), .. } => {
            timeline.on_receive(at, answer);
        }
        ShardInput::Called { result: Err(failed), .. } => {
            timeline.record(at, EventCategory::Call, subject.partition(), || {
                format!("no response: {failed:?}")
            });
        }
        ShardInput::Replicated { messages, .. } => {
            for message in messages {
                timeline.on_receive(at, message);
            }
        }
        ShardInput::Stored(all) => {
            for (partition, number) in all {
                let text = || format!("write {} is durable", *number as u32);
                timeline.record(at, EventCategory::Disk, Some(*partition), text);
            }
        }
        ShardInput::DiskFailed => {
            timeline.record(at, EventCategory::Disk, None, || "a sync failed".to_owned());
        }
        ShardInput::DiskSpace(space) => {
            timeline.record(at, EventCategory::Disk, None, || format!("disk space: {space:?}"));
        }
        ShardInput::ReadDone { result: Err(unreadable), .. } => {
            timeline.record(at, EventCategory::Disk, Some(unreadable.partition), || {
                unreadable.to_string()
            });
        }
        ShardInput::Archived { partition, number, result } => {
            let text = || describe_archive_result(*number, result);
            timeline.record(at, EventCategory::Disk, Some(*partition), text);
        }
        ShardInput::ReadDone { result: Ok(_), .. }
        | ShardInput::NewView(_)
        | ShardInput::Timed(_)
        | ShardInput::ControllerLost(_)
        | ShardInput::Latencies(_)
        | ShardInput::TaskDone { .. }
        | ShardInput::Received { .. }
        | ShardInput::LogEndsAsked { .. }
        | ShardInput::Sought { .. }
        | ShardInput::Woke => {}
    }
}

fn record_effect(
    timeline: &Timeline,
    at: Lane,
    shard: ShardId,
    effect: &ShardEffect,
    subject: &Subject,
) {
    match effect {
        ShardEffect::Tell { address, partition, message, .. } => {
            if let Some(to) = machine_at(*address) {
                timeline.on_send_with_text(
                    at,
                    to,
                    EventCategory::Replica,
                    Some(*partition),
                    &(partition, message),
                    || describe_message(message),
                );
            }
        }
        ShardEffect::Call { address, ask, .. } => {
            if let Some(to) = machine_at(*address) {
                let partition = subject.partition();
                let text = || subject.describe(&ask.request);
                timeline.on_send_with_text(at, to, EventCategory::Call, partition, ask, text);
            }
        }
        ShardEffect::Answer { id, answer } => {
            let text = || subject.describe(&answer.response);
            timeline.on_response(at, (shard, *id), subject.partition(), answer, text);
        }
        ShardEffect::Reply { response: Response::Described(_), .. } => {}
        ShardEffect::Reply { id, response } => {
            timeline.record(at, EventCategory::Client, subject.partition(), || {
                format!("response {}: {}", id.0, subject.describe(response))
            });
        }
        ShardEffect::Store(store) => {
            timeline
                .record(at, EventCategory::Disk, Some(store.partition), || describe_write(store));
        }
        ShardEffect::Archive { partition, number, work, .. } => {
            let text = || format!("object store job {number} starts: {work:?}");
            timeline.record(at, EventCategory::Disk, Some(*partition), text);
        }
        ShardEffect::Recall { partition, segment, wanted, .. } => {
            let first = segment.first;
            let last = segment.last;
            let text = || format!("remote read of {wanted:?} from entries {first} to {last}");
            timeline.record(at, EventCategory::Disk, Some(*partition), text);
        }
        ShardEffect::Erase { partition } => {
            timeline.record(at, EventCategory::Disk, Some(*partition), || "erased".to_owned());
        }
        ShardEffect::Report(report) => {
            timeline.record(at, EventCategory::Control, None, || format!("reports {report:?}"));
        }
        ShardEffect::Read { .. }
        | ShardEffect::Scan { .. }
        | ShardEffect::Seek { .. }
        | ShardEffect::Task(_)
        | ShardEffect::Send { .. } => {}
    }
}

fn describe_archive_result(number: u64, result: &Result<ArchiveDone, String>) -> String {
    match result {
        Ok(ArchiveDone::Put(segment)) => {
            let first = segment.first;
            let last = segment.last;
            format!("entries {first} to {last} are in the object store")
        }
        Ok(ArchiveDone::Compacted(segments)) => {
            let bytes: u64 = segments.iter().map(|one| one.log_bytes).sum();
            format!("{} compacted segments with {bytes} bytes", segments.len())
        }
        Ok(ArchiveDone::Copied(segments)) => {
            format!("object store job {number} copied {} restored segments", segments.len())
        }
        Ok(ArchiveDone::State(state)) => {
            format!("partition starts from a checkpoint of {} bytes", state.len())
        }
        Ok(ArchiveDone::Unread(unreadable)) => unreadable.to_string(),
        Ok(ArchiveDone::Unseen(disk)) => format!("{disk} uses a different object store"),
        Ok(ArchiveDone::Seen(below)) => {
            format!("verified that the entries below {below} are still in the object store")
        }
        Ok(ArchiveDone::Done) => format!("object store job {number} succeeded"),
        Err(error) => format!("object store job {number} failed: {error}"),
    }
}

/// Describes a replication message, without its payload.
fn describe_message(message: &ReplicaMessage) -> String {
    match message {
        ReplicaMessage::Match { epoch, round, starts, .. } => {
            let starts = starts.iter().map(|(epoch, index)| format!("{epoch} from {index}"));
            let starts = starts.collect::<Vec<_>>().join(", ");
            format!("reconcile in epoch {epoch}, round {round}; leader epochs: {starts}")
        }
        ReplicaMessage::MatchAnswer { epoch, matched, lacks: backfill, .. } => {
            let backfill = backfill.map(|from| format!(", needs backfill from {from}"));
            format!(
                "reconcile response in epoch {epoch}: {matched:?}{}",
                backfill.unwrap_or_default()
            )
        }
        ReplicaMessage::Append { epoch, previous, records, commit, .. } => {
            let first = previous.index.0 + 1;
            let count = records.len() as u64;
            match count {
                0 => format!("append in epoch {epoch}: committed up to {commit}"),
                _ => format!(
                    "append in epoch {epoch}: entries {first} to {}, committed up to {commit}",
                    first + count - 1
                ),
            }
        }
        ReplicaMessage::AppendAnswer { epoch, durable, last, gap, .. } => {
            let gap = if *gap { ", with a gap" } else { "" };
            format!(
                "append response in epoch {epoch}: durable up to {durable}, received up to \
                 {last}{gap}"
            )
        }
        ReplicaMessage::Lacks { from, .. } => format!("backfill request from {from}"),
        ReplicaMessage::Older { from, records } => {
            format!("backfill: {} entries from {from}", records.len())
        }
        ReplicaMessage::Install { epoch, at, piece, .. } => {
            format!("snapshot chunk in epoch {epoch}: {} bytes at {at}", piece.len())
        }
        ReplicaMessage::InstallAnswer { epoch, have, .. } => {
            format!("received {have} snapshot bytes in epoch {epoch}")
        }
        ReplicaMessage::Unmatched { epoch, round } => {
            format!("not reconciled in epoch {epoch}, round {round}")
        }
        ReplicaMessage::Stale { epoch, accepted } => {
            format!("epoch {epoch} is stale: epoch {accepted} was accepted")
        }
    }
}

/// A metadata change for the timeline: lane, category, partition and text.
type ViewChange = (Lane, EventCategory, Option<PartitionId>, String);

/// Describes the changes of partition leaders, ISRs and node liveness between two metadata views.
pub(crate) fn view_changes(before: &View, after: &View) -> Vec<ViewChange> {
    let machine = |disk: DiskId| {
        let number = after.nodes.get(&disk)?.name.strip_prefix('n')?;
        number.parse().ok().map(Lane::Machine)
    };
    let name = |disk: DiskId| match machine(disk) {
        Some(Lane::Machine(number)) => number.to_string(),
        Some(Lane::World | Lane::Clients) | None => "(removed node)".to_owned(),
    };
    let mut changes = Vec::new();
    for new in after.partitions.values() {
        let old = before.partitions.get(&new.id);
        if old.is_some_and(|old| {
            (old.epoch, old.leader, old.frozen, old.trusted)
                == (new.epoch, new.leader, new.frozen, new.trusted)
                && old.in_sync == new.in_sync
        }) {
            continue;
        }
        let leader = new.led_by();
        let lane = leader.and_then(machine).unwrap_or(Lane::World);
        let leader = leader.map_or("no leader".to_owned(), |disk| {
            format!("led by machine {} in epoch {}", name(disk), new.epoch)
        });
        let members = new.in_sync.iter();
        let members = members.map(|one| format!("{} {:?}", name(one.disk), one.state));
        let members = members.collect::<Vec<_>>().join(", ");
        let frozen = if new.frozen { ", frozen" } else { "" };
        let topic = &new.topic;
        let version = new.version;
        let text = format!("'{topic}', {leader}; ISR: {members}{frozen}, version {version}");
        changes.push((lane, EventCategory::Partition, Some(new.id), text));
    }
    for (disk, node) in after.nodes.iter() {
        let was = before.nodes.get(disk).map(|node| (node.down.is_some(), node.boot));
        if was != Some((node.down.is_some(), node.boot))
            && let Some(lane) = machine(*disk)
        {
            let what = if node.down.is_some() { "down" } else { "up" };
            let text = format!("metadata marks {} as {what}, boot {}", node.name, node.boot);
            changes.push((lane, EventCategory::Control, None, text));
        }
    }
    changes
}

/// Describes a disk write. Shows only the lower half of its number, because the upper half
/// identifies the partition.
fn describe_write(store: &WriteBatch) -> String {
    let ends = store.records.first().zip(store.records.last());
    let ends = ends.map(|(first, last)| (first.header().index, last.header().index));
    let parts = [
        store.accepted.map(|epoch| format!("epoch {epoch} accepted")),
        store.cut_after.map(|last| format!("truncate after {last}")),
        ends.map(|(first, last)| format!("entries {first} to {last}")),
        store.checkpoint.as_ref().map(|state| format!("checkpoint at {}", state.applied)),
        store.cut.map(|first| format!("trim below {first}")),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    format!("write {} begins: {}", store.number as u32, parts.join(", "))
}
