//! The routing of keys to partitions, and the changes that grow, split and merge a topic.
//!
//! A topic's [`Layout`] is one of its settings, so snapshots and backups carry it. The view also
//! indexes layouts by topic, because every publish needs one.

use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::inheritance::{TopicBasis, not_inheriting};
use super::{Change, Requester, SettingKey, SettingScope, SettingValue, Settings, View, WriteMode};
use crate::cluster::layout::growth::{Growth, modulo_hash, receivers, remainder};
use crate::cluster::layout::{KeyOwners, Layout, MovedKeys, PendingMove, RangeTable, Transfer};
use crate::cluster::topic::{
    KeyRange, PARTITIONS_MAX, RangeMove, Resize, Routing, Topic, TopicConfig,
};
use crate::error::{AppendError, Refused, ResizeError};
use crate::ids::{PartitionId, SettingName, TopicName};
use crate::level::SAFE_DEFAULTS_LEVEL;

/// The name of the setting that holds a topic's layout.
const LAYOUT: &str = "layout";
/// The `slot` of a partition that was added after its topic was created.
const NO_INITIAL_RANGE: u64 = u64::MAX;

/// The id of a topic's first partition, and the first and last slot of the range to split or merge.
type ResizeBasis = (PartitionId, u64, u64);

impl View {
    /// Returns the partition of `topic` for a message with this key and slot. Computing `slot`
    /// requires hashing, so it is called only if needed.
    #[must_use]
    pub fn partition_for(
        &self,
        topic: &TopicName,
        key: Option<&[u8]>,
        slot: impl FnOnce() -> u64,
    ) -> Option<PartitionId> {
        let ranges = self.topics.get(topic)?.partitions.as_slice();
        if let [only] = ranges {
            return Some(only.partition);
        }
        let count = ranges.len() as u32;
        let number = match self.settings.layout(topic) {
            None => initial_owner(ranges, slot())?,
            Some(Layout::Ranges(table)) => table.owner(slot())? as usize,
            Some(Layout::Modulo) => remainder(modulo_hash(key, slot), count) as usize,
            Some(Layout::Grown(growth)) => growth.owner(modulo_hash(key, slot), count) as usize,
        };
        Some(ranges.get(number)?.partition)
    }

    /// Returns the partition that had a message's key or slot before the topic's first move.
    pub(crate) fn origin_partition(
        &self,
        topic: &TopicName,
        key: Option<&[u8]>,
        slot: impl FnOnce() -> u64,
    ) -> Option<PartitionId> {
        match self.settings.layout(topic) {
            None | Some(Layout::Ranges(_)) => self.initial_partition(topic, slot()),
            Some(Layout::Modulo) => self.partition_for(topic, key, slot),
            Some(Layout::Grown(growth)) => {
                Some(self.partition_number(topic, growth.origin(modulo_hash(key, slot)))?.id)
            }
        }
    }

    /// Returns the partition that had `slot` when the topic was created.
    fn initial_partition(&self, topic: &TopicName, slot: u64) -> Option<PartitionId> {
        let ranges = &self.topics.get(topic)?.partitions;
        Some(ranges.get(initial_owner(ranges, slot)?)?.partition)
    }

    /// Returns the slots that are routed to a partition. Returns `None` if the partition does not
    /// exist, was emptied by a merge, has yet to receive its range, or uses modulo routing.
    ///
    /// While a topic with uneven ranges grows, a partition can have several; this is the largest.
    #[must_use]
    pub fn key_range(&self, topic: &TopicName, number: u32) -> Option<RangeInclusive<u64>> {
        match self.settings.layout(topic) {
            Some(Layout::Modulo | Layout::Grown(_)) => None,
            Some(Layout::Ranges(table)) => table.range_of(number),
            None => {
                let (own, later) =
                    self.topics.get(topic)?.partitions.get(number as usize..)?.split_first()?;
                Some(own.slot..=later.first().map_or(u64::MAX, |next| next.slot.saturating_sub(1)))
            }
        }
    }

    /// Returns all ranges of a partition, of which [`Self::key_range`] returns the largest.
    #[must_use]
    pub fn key_ranges(&self, topic: &TopicName, number: u32) -> Vec<RangeInclusive<u64>> {
        let Some(table) = self.slot_owners(topic) else { return Vec::new() };
        table.ranges().filter(|(_, owner)| *owner == number).map(|(range, _)| range).collect()
    }

    /// Returns the first slot and the partition number of each key range of a topic, in slot order.
    /// A topic with modulo routing has none.
    #[must_use]
    pub fn range_starts(&self, topic: &TopicName) -> Vec<(u64, u32)> {
        let Some(table) = self.slot_owners(topic) else { return Vec::new() };
        let ranges = table.ranges().filter(|(range, _)| !range.is_empty());
        ranges.map(|(range, owner)| (*range.start(), owner)).collect()
    }

    /// Returns the current owners of a topic's slots; `None` if it has no key ranges.
    fn slot_owners(&self, topic: &TopicName) -> Option<RangeTable> {
        let mut table = self.settings.range_table(self.topics.get(topic)?);
        table.forget_moves();
        (self.settings.routing(topic) == Routing::Range).then_some(table)
    }

    /// Returns the owners by which a task routes its results (rule V11). With modulo routing, they
    /// change only when all moves of a growth are done.
    pub(crate) fn key_owners(&self, topic: &TopicName) -> Option<KeyOwners> {
        if let Some(table) = self.slot_owners(topic) {
            return Some(KeyOwners::Ranges(table));
        }
        let count = self.topics.get(topic)?.partitions.len() as u32;
        let unfinished = self.settings.growth(topic).filter(|growth| !growth.moves().is_empty());
        let owners = KeyOwners::Modulo(unfinished.map_or(count, Growth::before));
        (self.level >= SAFE_DEFAULTS_LEVEL).then_some(owners)
    }

    /// Returns whether the topic has more partitions than it was created with.
    #[must_use]
    pub fn has_added_partitions(&self, topic: &TopicName) -> bool {
        let last = self.topics.get(topic).and_then(|topic| topic.partitions.last());
        last.is_some_and(|last| last.slot == NO_INITIAL_RANGE)
    }

    /// Returns the move that a partition is to perform now, as the donor.
    #[must_use]
    pub fn transfer_from(&self, topic: &TopicName, number: u32) -> Option<Transfer> {
        let pending =
            *self.settings.pending_moves(topic).iter().find(|one| one.range.from == number)?;
        let donor = self.partition_number(topic, number)?.id;
        let receiver = self.partition_number(topic, pending.range.to)?.id;
        Some(Transfer { topic: topic.clone(), pending, donor, receiver })
    }

    /// Returns whether this transfer is its donor's current one.
    pub(crate) fn is_transferring(&self, transfer: &Transfer) -> bool {
        self.transfer_from(&transfer.topic, transfer.pending.range.from).as_ref() == Some(transfer)
    }

    /// Returns the keys that a current transfer moves.
    pub(crate) fn moved_keys(&self, transfer: &Transfer) -> MovedKeys {
        let RangeMove { from, first, last, .. } = transfer.pending.range;
        match self.settings.growth(&transfer.topic).zip(self.topics.get(&transfer.topic)) {
            Some((growth, topic)) => {
                let count = topic.partitions.len() as u32;
                MovedKeys::Remainder { donor: from, before: growth.before(), count }
            }
            None => MovedKeys::Slots(first..=last),
        }
    }

    /// Returns the numbers of the partitions that get keys from a current transfer.
    pub(crate) fn receivers_of(&self, transfer: &Transfer) -> Vec<u32> {
        match self.moved_keys(transfer) {
            MovedKeys::Slots(_) => vec![transfer.pending.range.to],
            MovedKeys::Remainder { donor, before, count } => {
                receivers(donor, before, count).collect()
            }
        }
    }

    /// Returns the moves that a resize would start.
    ///
    /// # Errors
    ///
    /// The reason why the resize is impossible now.
    pub fn plan_resize(
        &self,
        name: &TopicName,
        resize: &Resize,
    ) -> Result<Vec<RangeMove>, Refused> {
        let topic = self.topics.get(name).ok_or_else(|| Refused::NoTopic(name.clone()))?;
        let refuse =
            |error: fn(TopicName) -> ResizeError| Err(Refused::Resize(error(name.clone())));
        let count = topic.partitions.len() as u32;
        if name.is_internal() {
            return refuse(ResizeError::SystemTopic);
        }
        if self.settings.write_mode(name) != WriteMode::Writable {
            return Err(Refused::Append(AppendError::ReadOnly));
        }
        match (*resize, self.settings.routing(name)) {
            (Resize::Grow { partitions }, _) if partitions < count => {
                return Err(Refused::PartitionsFixed(name.clone(), count));
            }
            (Resize::Grow { partitions }, _) if partitions > PARTITIONS_MAX => {
                return Err(too_many_partitions(name));
            }
            (Resize::Grow { partitions }, _) if partitions == count => return Ok(Vec::new()),
            (Resize::Grow { partitions }, Routing::Modulo) => {
                return self.plan_growth(name, count, partitions);
            }
            (_, Routing::Modulo) => return refuse(ResizeError::Modulo),
            (_, Routing::Range) if topic.config.compaction => {
                return refuse(ResizeError::Compacted);
            }
            (_, Routing::Range) => {}
        }
        let planner = Planner { name, table: self.settings.range_table(topic), count };
        match *resize {
            Resize::Grow { partitions } => planner.grow(partitions),
            Resize::Split { partition } => planner.split(partition).map(|one| vec![one]),
            Resize::Merge { partition, into } => {
                planner.merge(partition, into).map(|one| vec![one])
            }
        }
    }

    /// Returns the change that resizes this topic, but not a later one with the same name.
    ///
    /// # Errors
    ///
    /// The reason why the resize is impossible now.
    pub fn resizing(
        &self,
        name: &TopicName,
        resize: Resize,
        requester: Option<Requester>,
    ) -> Result<Change, Refused> {
        self.plan_resize(name, &resize)?;
        let basis =
            self.resize_basis(name, resize).ok_or_else(|| Refused::NoTopic(name.clone()))?;
        Ok(Change::Resize { name: name.clone(), resize, basis, requester })
    }

    /// Returns the change that creates a topic with this routing.
    #[must_use]
    pub fn creation(name: TopicName, config: TopicConfig, routing: Routing) -> Change {
        match routing {
            Routing::Range => Change::create_topic(name, config),
            Routing::Modulo => {
                let settings = vec![(layout_name(), SettingValue::Layout(Layout::Modulo))];
                Change::CreateTopic { name, config, settings, planned_from: None }
            }
        }
    }

    /// Returns the change that creates a topic which follows the defaults.
    pub(in crate::cluster) fn inheriting_creation(
        &self,
        name: TopicName,
        config: TopicConfig,
        basis: &TopicBasis,
    ) -> Change {
        let mut settings = vec![(layout_name(), SettingValue::Layout(Layout::Modulo))];
        for (key, value) in &basis.settings {
            settings.extend(value.clone().map(|value| (key.name.clone(), value)));
        }
        let planned_from = (self.level >= SAFE_DEFAULTS_LEVEL).then(|| basis.defaults.clone());
        Change::CreateTopic { name, config, settings, planned_from }
    }

    /// Returns the routing of a new topic for which no request names one.
    #[must_use]
    pub fn default_routing(&self, name: &TopicName) -> Routing {
        if self.level < SAFE_DEFAULTS_LEVEL || name.is_system() {
            Routing::Range
        } else {
            Routing::Modulo
        }
    }

    /// Returns the change that creates a topic for which no request names a routing.
    pub(in crate::cluster) fn default_creation(
        &self,
        name: TopicName,
        config: TopicConfig,
    ) -> Change {
        let settings = self.default_routing_settings(&name);
        Change::CreateTopic { name, config, settings, planned_from: None }
    }

    /// Creates a missing topic for which no request names a routing.
    pub(super) fn create_with_default_routing(&mut self, name: &TopicName, config: &TopicConfig) {
        if self.topics.contains_key(name) {
            return;
        }
        self.create_topic(name, config);
        let scope = SettingScope::Topic(name.clone());
        if self.has_scope(&scope) {
            for (name, value) in self.default_routing_settings(name) {
                self.settings.put(SettingKey { scope: scope.clone(), name }, Some(value));
            }
        }
    }

    /// Returns the settings that give a new topic the default routing. It is stored, because a
    /// topic without a layout has range routing.
    fn default_routing_settings(&self, name: &TopicName) -> Vec<(SettingName, SettingValue)> {
        match self.default_routing(name) {
            Routing::Range => Vec::new(),
            Routing::Modulo => {
                vec![(layout_name(), SettingValue::Layout(Layout::Modulo)), not_inheriting()]
            }
        }
    }

    /// Plans the moves of a topic with modulo routing (rule V12).
    fn plan_growth(
        &self,
        name: &TopicName,
        before: u32,
        count: u32,
    ) -> Result<Vec<RangeMove>, Refused> {
        if self.level < SAFE_DEFAULTS_LEVEL {
            return Ok(Vec::new());
        }
        match self.settings.pending_moves(name).first() {
            Some(one) => Err(Refused::Resize(ResizeError::Moving(name.clone(), one.range.from))),
            None => Ok(Growth::plan(before, count)),
        }
    }

    /// Returns the state that a resize refers to; see [`Change::Resize`].
    fn resize_basis(&self, name: &TopicName, resize: Resize) -> Option<ResizeBasis> {
        let range = match resize {
            Resize::Grow { .. } => None,
            Resize::Split { partition } | Resize::Merge { partition, .. } => {
                self.key_range(name, partition)
            }
        };
        let (first, last) = range.map_or((0, 0), RangeInclusive::into_inner);
        Some((self.partition_number(name, 0)?.id, first, last))
    }

    /// Adds the partitions that a resize needs, and records its moves (rule V1).
    pub(super) fn resize_topic(&mut self, name: &TopicName, resize: Resize, basis: ResizeBasis) {
        let Ok(moves) = self.plan_resize(name, &resize) else { return };
        if self.resize_basis(name, resize) != Some(basis) {
            return;
        }
        if !moves.is_empty() {
            self.begin_moves(name, &moves);
        }
        let count = match resize {
            Resize::Grow { partitions } => partitions,
            Resize::Split { .. } | Resize::Merge { .. } => {
                moves.iter().map(|one| one.to + 1).max().unwrap_or(0)
            }
        };
        self.add_partitions(name, count);
    }

    fn begin_moves(&mut self, name: &TopicName, moves: &[RangeMove]) {
        let topic = &self.topics[name];
        let layout = match self.settings.routing(name) {
            Routing::Range => {
                let mut table = self.settings.range_table(topic);
                table.begin(moves, self.version);
                Layout::Ranges(table)
            }
            Routing::Modulo => {
                let before = topic.partitions.len() as u32;
                Layout::Grown(Growth::begin(
                    self.settings.growth(name),
                    before,
                    moves,
                    self.version,
                ))
            }
        };
        self.settings.put_layout(name, layout);
    }

    /// Routes moved keys to their receivers (rule V5).
    pub(super) fn switch_range(&mut self, transfer: &Transfer) {
        let layout =
            self.settings.layout(&transfer.topic).filter(|_| self.is_transferring(transfer));
        let Some(mut layout) = layout.cloned() else { return };
        match &mut layout {
            Layout::Ranges(table) => table.switch(&transfer.pending),
            Layout::Grown(growth) => growth.switch(&transfer.pending),
            Layout::Modulo => {}
        }
        self.settings.put_layout(&transfer.topic, layout);
    }

    /// Adapts the layout of a restored topic to this cluster. Drops moves that do not fit.
    pub(super) fn adopt_layout(&mut self, name: &TopicName) {
        let Some(topic) = self.topics.get(name) else { return };
        let count = topic.partitions.len() as u32;
        match self.settings.layout(name).cloned() {
            Some(Layout::Ranges(mut table)) if table.is_valid(count) => {
                table.renew(self.version);
                self.settings.put_layout(name, Layout::Ranges(table));
            }
            Some(Layout::Ranges(_)) => self.settings.put(layout_key(name), None),
            Some(Layout::Grown(mut growth)) if growth.is_valid(count) => {
                growth.renew(self.version);
                self.settings.put_layout(name, Layout::Grown(growth));
            }
            Some(Layout::Grown(_)) => self.settings.put_layout(name, Layout::Modulo),
            Some(Layout::Modulo) | None => {}
        }
    }

    /// Raises the partition count of a topic to `count`, if it is lower.
    pub(super) fn add_partitions(&mut self, name: &TopicName, count: u32) {
        let mut topic = Topic::clone(&self.topics[name]);
        let before = topic.partitions.len() as u32;
        if count <= before {
            return;
        }
        topic.config.partitions = count;
        let config = Arc::new(topic.config.clone());
        for range in &topic.partitions {
            if let Some(partition) = self.partitions.get_mut(&range.partition) {
                partition.config = config.clone();
            }
        }
        for number in before..count {
            let partition = self.create_partition(name, number, &config);
            topic.partitions.push(KeyRange { slot: NO_INITIAL_RANGE, partition });
        }
        self.topics.insert(name.clone(), Arc::new(topic));
    }
}

impl Settings {
    /// Returns the routing mode of a topic; `Range` if the topic does not exist.
    #[must_use]
    pub fn routing(&self, topic: &TopicName) -> Routing {
        match self.layout(topic) {
            Some(Layout::Modulo | Layout::Grown(_)) => Routing::Modulo,
            Some(Layout::Ranges(_)) | None => Routing::Range,
        }
    }

    /// Returns the unfinished moves of a topic.
    #[must_use]
    pub fn range_moves(&self, topic: &TopicName) -> Vec<RangeMove> {
        self.pending_moves(topic).iter().map(|one| one.range).collect()
    }

    /// Returns whether any keys of the topic have moved or are moving, which leaves barriers.
    #[must_use]
    pub fn has_moved_ranges(&self, topic: &TopicName) -> bool {
        matches!(self.layout(topic), Some(Layout::Ranges(_) | Layout::Grown(_)))
    }

    /// Returns the topics whose layout was added or changed since the `old` view.
    pub fn topics_with_new_layout<'a>(
        &'a self,
        old: &'a Self,
    ) -> impl Iterator<Item = &'a TopicName> {
        old.layouts.diff(&self.layouts).filter_map(|item| match item {
            DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } => Some(name),
            DiffItem::Remove(..) => None,
        })
    }

    /// Returns the unfinished moves of a topic, each with the change that recorded it.
    pub(in crate::cluster) fn pending_moves(&self, topic: &TopicName) -> &[PendingMove] {
        match self.layout(topic) {
            Some(Layout::Ranges(table)) => table.moves(),
            Some(Layout::Grown(growth)) => growth.moves(),
            Some(Layout::Modulo) | None => &[],
        }
    }

    /// Updates the index of layouts after a setting was written or removed.
    pub(super) fn index_layout(&mut self, key: &SettingKey) {
        if let SettingScope::Topic(topic) = &key.scope
            && key.name.as_str() == LAYOUT
        {
            match self.get(key).cloned() {
                Some(value) => self.layouts.insert(topic.clone(), value),
                None => self.layouts.remove(topic),
            };
        }
    }

    pub(super) fn layout(&self, topic: &TopicName) -> Option<&Layout> {
        let SettingValue::Layout(layout) = &**self.layouts.get(topic)? else { return None };
        Some(layout)
    }

    fn growth(&self, topic: &TopicName) -> Option<&Growth> {
        let Layout::Grown(growth) = self.layout(topic)? else { return None };
        Some(growth)
    }

    fn range_table(&self, topic: &Topic) -> RangeTable {
        match self.layout(&topic.name) {
            Some(Layout::Ranges(table)) => table.clone(),
            Some(Layout::Modulo | Layout::Grown(_)) | None => RangeTable::initial(topic),
        }
    }

    fn put_layout(&mut self, name: &TopicName, layout: Layout) {
        self.put(layout_key(name), Some(SettingValue::Layout(layout)));
    }
}

/// Plans the moves of a topic with range routing.
struct Planner<'a> {
    name: &'a TopicName,
    table: RangeTable,
    /// The current number of partitions.
    count: u32,
}

impl Planner<'_> {
    fn grow(&self, partitions: u32) -> Result<Vec<RangeMove>, Refused> {
        match self.table.moves().first() {
            Some(pending) => Err(self.error(ResizeError::Moving, pending.range.from)),
            None => Ok(self.table.plan_even(partitions)),
        }
    }

    /// Moves the upper half of a range to an emptied partition, or else to a new one.
    fn split(&self, from: u32) -> Result<RangeMove, Refused> {
        let (first, last) = self.settled_range(from)?.into_inner();
        if first == last {
            return Err(self.error(ResizeError::TooSmall, from));
        }
        let to = self.table.first_emptied(self.count).unwrap_or(self.count);
        if to >= PARTITIONS_MAX {
            return Err(too_many_partitions(self.name));
        }
        Ok(RangeMove { from, to, first: first.midpoint(last) + 1, last })
    }

    /// Moves a whole range to a neighbour; by default, to the one with the smaller range.
    fn merge(&self, from: u32, into: Option<u32>) -> Result<RangeMove, Refused> {
        let range = self.settled_range(from)?;
        let width = |number: &u32| self.table.range_of(*number).map(|one| one.end() - one.start());
        let to = into.or_else(|| self.table.neighbours(&range).min_by_key(width));
        let to = to.ok_or_else(|| self.error(ResizeError::OnlyRange, from))?;
        self.settled_range(to)?;
        if !self.table.neighbours(&range).any(|number| number == to) {
            return Err(Refused::Resize(ResizeError::NotAdjacent(self.name.clone(), from, to)));
        }
        Ok(RangeMove { from, to, first: *range.start(), last: *range.end() })
    }

    /// Returns the range of a partition that takes part in no move.
    fn settled_range(&self, number: u32) -> Result<RangeInclusive<u64>, Refused> {
        if number >= self.count {
            return Err(Refused::NoPartition(self.name.clone(), number));
        }
        if self.table.is_moving(number) {
            return Err(self.error(ResizeError::Moving, number));
        }
        self.table.range_of(number).ok_or_else(|| self.error(ResizeError::NoRange, number))
    }

    fn error(&self, kind: fn(TopicName, u32) -> ResizeError, number: u32) -> Refused {
        Refused::Resize(kind(self.name.clone(), number))
    }
}

fn initial_owner(ranges: &[KeyRange], slot: u64) -> Option<usize> {
    let slot = slot.min(NO_INITIAL_RANGE - 1);
    ranges.partition_point(|range| range.slot <= slot).checked_sub(1)
}

fn too_many_partitions(name: &TopicName) -> Refused {
    Refused::Resize(ResizeError::TooManyPartitions(name.clone(), PARTITIONS_MAX))
}

fn layout_name() -> SettingName {
    LAYOUT.parse().expect("a valid name")
}

fn layout_key(topic: &TopicName) -> SettingKey {
    SettingKey { scope: SettingScope::Topic(topic.clone()), name: layout_name() }
}
