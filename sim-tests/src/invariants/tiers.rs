//! ManifestLinear, SeamExact, StaleUploaderRefused, EvictedMeansUploaded and
//! NoReferencedObjectDeleted. After each step, a replica's manifest is checked against the newest
//! manifest and against the actual contents of the object store and the disks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sprawl_core::broker::log::{Manifest, Segment};
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::RemotePartition;
use sprawl_core::ids::{EntryIndex, Offset, PartitionId};
use sprawl_core::state_machine::InvariantViolation;

use crate::invariants::wording;

/// The state of an object in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectState {
    /// Present in the cluster's object store.
    Stored,
    /// Deleted by a node.
    Removed,
    /// Deleted by a fault.
    Lost,
}

/// The newest manifest of a partition that any replica has applied.
#[derive(Debug)]
struct NewestManifest {
    manifest: Manifest,
    /// The manifest's segments, each with the name of its object.
    segments: Vec<(Segment, String)>,
    /// The manifest version reached at or before each entry index.
    versions: BTreeMap<EntryIndex, u64>,
}

impl NewestManifest {
    /// Whether another manifest is an earlier or later version of this one, rather than a divergent
    /// one.
    fn agrees(&self, other: &Manifest, segments: impl Iterator<Item = Segment>) -> bool {
        let own = &self.manifest;
        let is_monotonic = |from: &Manifest, to: &Manifest| {
            let first_local = |of: &Manifest| of.seam.map(|local_start| local_start.first);
            from.version <= to.version
                && from.start <= to.start
                && first_local(from) <= first_local(to)
        };
        let known = self.versions.range(..=other.applied).next_back();
        known.is_none_or(|(_, known)| other.version >= *known)
            && (other.applied < own.applied || is_monotonic(own, other))
            && (other.applied > own.applied || is_monotonic(other, own))
            && (other.version != own.version || segments.eq(self.segments.iter().map(|one| one.0)))
    }

    /// Names the fields in which another manifest differs from this one, with its values first.
    fn differences(&self, other: &Manifest, segments: impl Iterator<Item = Segment>) -> String {
        let own = &self.manifest;
        let mut found = Vec::new();
        if other.version != own.version {
            found.push(format!("version ({} against {})", other.version, own.version));
        } else if !segments.eq(self.segments.iter().map(|one| one.0)) {
            found.push(format!("segments (although both have version {})", own.version));
        }
        if other.start != own.start {
            found.push(format!("first offset ({} against {})", other.start, own.start));
        }
        let other_local = other.seam.map(|local_start| local_start.first);
        let own_local = own.seam.map(|local_start| local_start.first);
        if other_local != own_local {
            found.push(format!(
                "first local entry ({} against {})",
                wording::optional(other_local, "none"),
                wording::optional(own_local, "none")
            ));
        }
        wording::list(found)
    }
}

/// Checks the tiered storage of a cluster.
#[derive(Debug, Default)]
pub(crate) struct TierChecker {
    view: Arc<View>,
    objects: BTreeMap<String, ObjectState>,
    newest: BTreeMap<PartitionId, NewestManifest>,
    /// The partitions that an unclean election has returned to an earlier manifest. Like
    /// `internal`, this keeps deleted partitions, whose replicas run until they get the view.
    unclean: BTreeSet<PartitionId>,
    /// The partitions of internal topics.
    internal: BTreeSet<PartitionId>,
    violations: Vec<InvariantViolation>,
}

impl TierChecker {
    /// Returns the violations found since the last call.
    pub(super) fn take_violations(&mut self) -> Vec<InvariantViolation> {
        std::mem::take(&mut self.violations)
    }

    fn violated(&mut self, invariant: &'static str, partition: PartitionId, detail: &str) {
        self.violations.push(InvariantViolation {
            invariant,
            detail: format!("partition {partition}: {detail}"),
        });
    }

    /// Updates the metadata view, and forgets the manifests that no longer bind.
    pub(crate) fn on_view(&mut self, view: &Arc<View>) {
        if view.version < self.view.version {
            return;
        }
        for partition in view.partitions.values() {
            if view.settings.unclean_epoch(partition).is_some() {
                self.unclean.insert(partition.id);
                self.newest.remove(&partition.id);
            } else {
                self.unclean.remove(&partition.id);
            }
            if partition.topic.is_internal() {
                self.internal.insert(partition.id);
            } else {
                self.internal.remove(&partition.id);
            }
        }
        self.view = view.clone();
    }

    /// Records the new state of an object, and checks that a deleted one is not referenced.
    pub(crate) fn on_object(&mut self, name: &str, state: ObjectState) {
        self.objects.insert(name.to_owned(), state);
        let names = |newest: &&NewestManifest| {
            !self.view.partitions.has_deleted(newest.manifest.partition)
                && newest.segments.iter().any(|(_, named)| named == name)
        };
        if state == ObjectState::Removed
            && let Some(newest) = self.newest.values().find(names)
        {
            let Manifest { partition, applied, .. } = newest.manifest;
            let detail =
                format!("{name} was deleted while the manifest at {applied} references it");
            self.violated("NoReferencedObjectDeleted", partition, &detail);
        }
    }

    /// Whether the cluster's object store has ever had an object.
    pub(super) fn was_stored(&self, name: &str) -> bool {
        self.objects.contains_key(name)
    }

    /// Returns the highest name with this prefix that the cluster's object store has ever had.
    pub(super) fn last_stored(&self, prefix: &str) -> Option<&str> {
        let names = self.objects.range(prefix.to_owned()..).map(|(name, _)| name.as_str());
        names.take_while(|name| name.starts_with(prefix)).last()
    }

    /// Checks that the messages below `end`, which a disk has evicted, are in the object store.
    pub(crate) fn on_evict(&mut self, partition: PartitionId, end: Offset) {
        // An internal topic evicts nothing. Its log is cut by compaction, which keeps the
        // survivors on the disk (rule K1).
        if self.internal.contains(&partition) {
            return;
        }
        let Some(NewestManifest { manifest, segments, .. }) = self.newest.get(&partition) else {
            return;
        };
        let is_deleted = self.view.partitions.has_deleted(partition);
        let mut safe = manifest.start;
        for (segment, name) in segments {
            let is_uploaded = match self.objects.get(name) {
                Some(ObjectState::Stored) => true,
                Some(ObjectState::Removed) => is_deleted,
                Some(ObjectState::Lost) | None => false,
            };
            if segment.start <= safe && is_uploaded {
                safe = segment.end;
            }
        }
        if safe < end {
            let detail = format!(
                "messages below offset {end} were evicted, but offset {safe} is in no \
                 referenced, existing object"
            );
            self.violated("EvictedMeansUploaded", partition, &detail);
        }
    }

    /// Checks a replica's manifest after a step.
    pub(crate) fn on_step(
        &mut self,
        manifest: Manifest,
        segments: impl Iterator<Item = (Segment, Option<RemotePartition>)> + Clone,
    ) {
        let Manifest { partition, applied, version, .. } = manifest;
        let Some(cluster) = self.view.cluster else { return };
        if self.unclean.contains(&partition) {
            return;
        }
        let named = |(segment, home): (Segment, Option<RemotePartition>)| {
            let home = home.unwrap_or(RemotePartition { cluster, partition });
            (segment, segment.name(home.cluster, home.partition))
        };
        let newest = self.newest.entry(partition).or_insert_with(|| NewestManifest {
            manifest: Manifest { applied: EntryIndex(0), version: 0, seam: None, ..manifest },
            segments: Vec::new(),
            versions: BTreeMap::new(),
        });
        let before = newest.manifest;
        if !newest.agrees(&manifest, segments.clone().map(|(segment, _)| segment)) {
            let detail = format!(
                "partition {partition}: a replica's manifest at entry {applied} of epoch {} \
                 conflicts with the newest known one, at entry {} of epoch {}; they differ in {}",
                manifest.epoch,
                before.applied,
                before.epoch,
                newest.differences(&manifest, segments.clone().map(|(segment, _)| segment))
            );
            self.violations.push(InvariantViolation { invariant: "ManifestLinear", detail });
        }
        if applied < before.applied {
            return;
        }
        newest.manifest = manifest;
        if version > before.version {
            newest.versions.insert(applied, version);
            let old = std::mem::replace(&mut newest.segments, segments.map(named).collect());
            self.check_segments(&before, &old);
        }
        if (version, manifest.seam) != (before.version, before.seam) {
            self.check_local_log_start(&manifest);
        }
    }

    /// Checks that the newest manifest's segments are contiguous, and that no newly added segment
    /// comes from a stale epoch or refers to a deleted object.
    fn check_segments(&mut self, before: &Manifest, old: &[(Segment, String)]) {
        let partition = before.partition;
        let segments = self.newest[&partition].segments.clone();
        for ((one, _), (next, _)) in segments.iter().zip(segments.iter().skip(1)) {
            if (next.first, next.start) != (one.last.next(), one.end) {
                self.violated(
                    "ManifestLinear",
                    partition,
                    &format!(
                        "a segment starts at entry {} and offset {}, but the one before it ends \
                         before entry {} and offset {}",
                        next.first,
                        next.start,
                        one.last.next(),
                        one.end
                    ),
                );
            }
        }
        let old: BTreeSet<&String> = old.iter().map(|(_, name)| name).collect();
        for (segment, name) in segments.iter().filter(|(_, name)| !old.contains(name)) {
            if before.applied > EntryIndex(0) && segment.epoch < before.epoch {
                let detail = format!(
                    "{name} of an earlier epoch was added after an entry of epoch {}",
                    before.epoch
                );
                self.violated("StaleUploaderRefused", partition, &detail);
            }
            if self.objects.get(name) == Some(&ObjectState::Removed)
                && !self.view.partitions.has_deleted(partition)
            {
                let detail =
                    format!("an entry that references the deleted object {name} was committed");
                self.violated("NoReferencedObjectDeleted", partition, &detail);
            }
        }
    }

    /// Checks that the local log starts exactly where a segment ends, and that everything before it
    /// is in the object store.
    fn check_local_log_start(&mut self, manifest: &Manifest) {
        let Manifest { partition, start, seam: local_start, .. } = *manifest;
        let Some(local_start) = local_start.filter(|it| it.offset > start) else { return };
        let mut ends = self.newest[&partition].segments.iter().map(|(one, _)| (one.last, one.end));
        if !ends.any(|(last, end)| (last.next(), end) == (local_start.first, local_start.offset)) {
            self.violated(
                "SeamExact",
                partition,
                &format!(
                    "no segment ends where the local log starts, at entry {} and offset {}",
                    local_start.first, local_start.offset
                ),
            );
        }
        self.on_evict(partition, local_start.offset);
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::LocalLogStart;
    use sprawl_core::ids::{ClusterId, Epoch};
    use sprawl_core::time::WallTime;

    use super::*;

    const P: PartitionId = PartitionId(1);
    const CLUSTER: ClusterId = ClusterId(7);

    /// Returns the `nth` segment of ten entries, all of them messages.
    fn segment(epoch: u64, nth: u64) -> Segment {
        Segment {
            epoch: Epoch(epoch),
            first: EntryIndex(10 * nth + 1),
            last: EntryIndex(10 * nth + 10),
            start: Offset(10 * nth),
            end: Offset(10 * nth + 10),
            from: WallTime(0),
            to: WallTime(0),
            log_bytes: 100,
            object_bytes: 50,
            messages: 10,
            compaction: Default::default(),
        }
    }

    /// Applies a step in epoch 2, with the index and offset of the local log start.
    fn step(
        tiers: &mut TierChecker,
        applied: u64,
        segments: &[Segment],
        local_start: Option<(u64, u64)>,
    ) {
        let local_start = local_start.map(|(first, offset)| LocalLogStart {
            first: EntryIndex(first),
            offset: Offset(offset),
            time: WallTime(0),
        });
        let applied = EntryIndex(applied);
        let version = segments.len() as u64;
        let manifest = Manifest {
            partition: P,
            applied,
            epoch: Epoch(2),
            version,
            start: Offset(0),
            seam: local_start,
        };
        tiers.on_step(manifest, segments.iter().map(|one| (*one, None)));
    }

    /// Returns the violations of `then`, after the first segment is stored and referenced at entry
    /// 30.
    fn violations(then: impl FnOnce(&mut TierChecker, Segment)) -> Vec<&'static str> {
        let mut tiers = TierChecker::default();
        let mut view = View::default();
        let first = segment(2, 0);
        view.cluster = Some(CLUSTER);
        tiers.on_view(&Arc::new(view));
        tiers.on_object(&first.name(CLUSTER, P), ObjectState::Stored);
        step(&mut tiers, 30, &[first], None);
        then(&mut tiers, first);
        tiers.take_violations().iter().map(|broken| broken.invariant).collect()
    }

    #[test]
    fn replicas_may_lag_and_orphaned_objects_may_be_deleted() {
        let found = violations(|tiers, first| {
            step(tiers, 29, &[], None);
            step(tiers, 31, &[first, segment(2, 1)], Some((11, 10)));
            tiers.on_object(&segment(1, 0).name(CLUSTER, P), ObjectState::Removed);
            tiers.on_evict(P, Offset(10));
        });
        assert_eq!(found, [""; 0]);
    }

    #[test]
    fn manifest_must_not_regress_diverge_or_have_gaps() {
        assert_eq!(violations(|tiers, _| step(tiers, 31, &[], None)), ["ManifestLinear"]);
        assert_eq!(
            violations(|tiers, _| step(tiers, 30, &[segment(1, 0)], None)),
            ["ManifestLinear"]
        );
        let gap = violations(|tiers, first| step(tiers, 31, &[first, segment(2, 2)], None));
        assert_eq!(gap, ["ManifestLinear"]);
        let without_local_start = violations(|tiers, first| {
            step(tiers, 31, &[first], Some((11, 10)));
            step(tiers, 32, &[first], None);
        });
        assert_eq!(without_local_start, ["ManifestLinear"]);
    }

    #[test]
    fn local_log_start_must_be_at_a_segment_end() {
        assert_eq!(
            violations(|tiers, first| step(tiers, 31, &[first], Some((12, 10)))),
            ["SeamExact"]
        );
    }

    #[test]
    fn segment_of_an_earlier_leader_epoch_is_rejected() {
        let found = violations(|tiers, first| step(tiers, 31, &[first, segment(1, 1)], None));
        assert_eq!(found, ["StaleUploaderRefused"]);
    }

    #[test]
    fn only_referenced_and_stored_segments_may_be_evicted() {
        assert_eq!(violations(|tiers, _| tiers.on_evict(P, Offset(11))), ["EvictedMeansUploaded"]);
        let lost = violations(|tiers, first| {
            tiers.on_object(&first.name(CLUSTER, P), ObjectState::Lost);
            step(tiers, 31, &[first], Some((11, 10)));
        });
        assert_eq!(lost, ["EvictedMeansUploaded"]);
    }

    #[test]
    fn referenced_object_must_never_be_deleted() {
        let after = violations(|tiers, first| {
            tiers.on_object(&first.name(CLUSTER, P), ObjectState::Removed)
        });
        let before = violations(|tiers, first| {
            tiers.on_object(&segment(2, 1).name(CLUSTER, P), ObjectState::Removed);
            step(tiers, 31, &[first, segment(2, 1)], None);
        });
        assert_eq!([after, before], [["NoReferencedObjectDeleted"]; 2]);
    }
}
