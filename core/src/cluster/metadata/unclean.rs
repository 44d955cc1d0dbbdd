//! Unclean elections, and the reservations that keep their offsets from being reused (rule P4h).
//!
//! An unclean election makes a replica the leader although it may lack committed entries. It cannot
//! know which offsets those had, and a reader that has passed them would skip new messages there.
//! So the leaders of such a topic reserve offsets in the metadata before they use them. The
//! election turns the reservation into a floor, at which the new leader's messages start.

use super::{DeletionRule, IsrMember, IsrState, Partition, SettingKey, SettingScope};
use super::{SettingValue, Settings, View, WriteMode};
use crate::ids::{DiskId, Epoch, Offset, PartitionId, TopicName};
use crate::level::KAFKA_4_LEVEL;

/// The start of the names of this module's settings. Each name ends in a partition id.
const PREFIX: &str = "unclean.";
const RESERVED: &str = "reserved";
const FLOOR: &str = "floor";
const EPOCH: &str = "epoch";

impl View {
    /// Returns whether a replica outside the ISR may lead the partitions of a topic.
    #[must_use]
    pub fn allows_unclean_election(&self, topic: &TopicName) -> bool {
        self.level >= KAFKA_4_LEVEL
            && DeletionRule::UncleanElection.is_on(&self.settings, topic)
            && self.settings.write_mode(topic) == WriteMode::Writable
    }

    /// Returns the offset that no leader passes, if the topic allows unclean elections. It is 0
    /// until the first reservation.
    pub(crate) fn reserved_offsets(&self, partition: &Partition) -> Option<Offset> {
        if !self.allows_unclean_election(&partition.topic) {
            return None;
        }
        Some(Offset(self.settings.number(partition, RESERVED).unwrap_or(0)))
    }

    /// Returns whether a partition has no live member that can lead, and need not wait for one.
    pub(crate) fn may_elect_uncleanly(&self, partition: &Partition) -> bool {
        let can_lead = |member: &IsrMember| member.is_electable() && self.nodes.is_live(member);
        !partition.in_sync.iter().any(can_lead)
            && self.reserved_offsets(partition).is_some_and(|until| until > Offset(0))
    }

    /// Returns whether any live replica may be elected, on trust or uncleanly. The log ends then
    /// decide which entries survive.
    pub(crate) fn is_election_open(&self, partition: &Partition) -> bool {
        partition.is_forsaken() || self.may_elect_uncleanly(partition)
    }

    /// Returns whether the election of `leader` gives up committed entries.
    pub(crate) fn is_unclean_choice(&self, partition: &Partition, leader: DiskId) -> bool {
        let has_committed = partition.member(leader).is_some_and(|member| {
            member.state == IsrState::Tail || member.holds_committed() && partition.is_forsaken()
        });
        self.may_elect_uncleanly(partition) && self.nodes.is_up(leader) && !has_committed
    }

    /// Raises a partition's reservation for its leader in `epoch`.
    pub(super) fn reserve_offsets(&mut self, id: PartitionId, epoch: Epoch, until: Offset) {
        let found = self.partitions.get(&id).filter(|partition| partition.epoch == epoch);
        if let Some(partition) = found.cloned()
            && self.reserved_offsets(&partition).is_some_and(|reserved| reserved < until)
        {
            self.settings.put(key(&partition, RESERVED), Some(SettingValue::Number(until.0)));
        }
    }
}

impl Settings {
    /// Returns the epoch that the partition's latest unclean election began, if it had one.
    #[must_use]
    pub fn unclean_epoch(&self, partition: &Partition) -> Option<Epoch> {
        if partition.trusted == 0 {
            return None;
        }
        self.number(partition, EPOCH).map(Epoch)
    }

    /// Returns the offset below which the leaders before an unclean election may have written.
    pub(crate) fn offset_floor(&self, partition: &Partition) -> Option<Offset> {
        if partition.trusted == 0 {
            return None;
        }
        self.number(partition, FLOOR).map(Offset)
    }

    /// Records that the partition's new epoch begins with an unclean election.
    pub(super) fn record_unclean_election(&mut self, partition: &Partition) {
        let floor = self.number(partition, RESERVED).max(self.number(partition, FLOOR));
        self.put(key(partition, FLOOR), floor.map(SettingValue::Number));
        self.put(key(partition, EPOCH), Some(SettingValue::Number(partition.epoch.0)));
    }

    /// Removes a topic's reservations, which its leaders have stopped renewing.
    pub(super) fn drop_reservations(&mut self, topic: &TopicName) {
        let prefix = format!("{PREFIX}{RESERVED}.");
        let keys = self.of_scope(SettingScope::Topic(topic.clone())).map(|(key, _)| key);
        let keys: Vec<_> =
            keys.filter(|it| it.name.as_str().starts_with(&prefix)).cloned().collect();
        keys.into_iter().for_each(|key| self.put(key, None));
    }

    fn number(&self, partition: &Partition, name: &str) -> Option<u64> {
        let value = &**self.get(&key(partition, name))?;
        if let SettingValue::Number(number) = value { Some(*number) } else { None }
    }
}

/// Returns whether a setting describes one partition's log, and so is not copied with its topic.
pub(super) fn is_of_partition(key: &SettingKey) -> bool {
    key.name.as_str().starts_with(PREFIX)
}

fn key(partition: &Partition, name: &str) -> SettingKey {
    let name = format!("{PREFIX}{name}.{}", partition.id.0).parse().expect("a valid name");
    SettingKey { scope: SettingScope::Topic(partition.topic.clone()), name }
}
