//! The admission queue, in which publishes wait for the window to open. It is bounded in bytes and
//! shared fairly among clients and partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::fair_queue::FairQueue;
use crate::broker::append::{Append, Content};
use crate::ids::{PartitionId, Priority, Source};
use crate::time::Time;
use crate::zoo::is_planted;

/// The approximate memory of a message besides its payload, so that tiny messages count too.
const OVERHEAD_BYTES: usize = 256;
/// The bytes that all clients together may queue for one partition, as a multiple of the free
/// space. Beyond it, clients that already have publishes queued are rejected.
const TOPIC_SHARE: usize = 2;

/// Appends of one client to one partition, which are queued together.
#[derive(Debug)]
pub(crate) struct QueuedAppends {
    pub(crate) partition: PartitionId,
    /// At least one.
    pub(crate) appends: Vec<Append>,
}

impl QueuedAppends {
    pub(crate) fn source(&self) -> Source {
        self.appends[0].source
    }

    /// The number of messages.
    pub(crate) fn count(&self) -> u64 {
        self.appends.iter().map(|append| append.content.count()).sum()
    }

    fn bytes(&self) -> usize {
        let of = |append: &Append| match &append.content {
            Content::Records(pack) => pack.stored_bytes() + OVERHEAD_BYTES,
            content => content.messages().iter().map(|one| one.bytes() + OVERHEAD_BYTES).sum(),
        };
        self.appends.iter().map(of).sum()
    }

    fn priority(&self) -> Priority {
        self.appends.iter().map(|append| append.content.priority()).max().unwrap_or_default()
    }
}

/// The limit that rejected a publish, with the bytes already queued under that limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueLimit {
    /// The share of one client.
    Client(usize),
    /// The share of one partition, over all clients.
    Topic(usize),
    /// The capacity of the whole queue.
    Node(usize),
}

#[derive(Debug)]
struct QueueEntry {
    number: u64,
    bytes: usize,
    /// The time at which the entry expires.
    deadline: Time,
    waiting: QueuedAppends,
}

/// The queued publishes of one client.
#[derive(Debug, Default)]
struct ClientQueue {
    bytes: usize,
    schedule: FairQueue<PartitionId>,
    queues: BTreeMap<PartitionId, VecDeque<QueueEntry>>,
}

/// The queued publishes of all clients of a shard.
#[derive(Debug)]
pub(super) struct AdmissionQueue {
    capacity: usize,
    bytes: usize,
    clients: BTreeMap<Source, ClientQueue>,
    schedule: FairQueue<Source>,
    /// The queued bytes of each partition.
    partitions: BTreeMap<PartitionId, usize>,
    /// The deadline of the first entry that each client has queued for each partition. The entries
    /// behind it expire later.
    deadlines: BTreeSet<(Time, u64, Source, PartitionId)>,
    next: u64,
}

impl AdmissionQueue {
    /// Creates a queue that holds up to `capacity` bytes.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            bytes: 0,
            clients: BTreeMap::new(),
            schedule: FairQueue::default(),
            partitions: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            next: 0,
        }
    }

    /// Queues publishes, or returns them with the limit that they exceed. An empty queue accepts
    /// publishes of any size.
    pub(super) fn push(
        &mut self,
        waiting: QueuedAppends,
        deadline: Time,
    ) -> Result<(), (QueuedAppends, QueueLimit)> {
        let bytes = waiting.bytes();
        if let Some(full) = self.exceeded_limit(&waiting, bytes)
            && !is_planted("lobby-without-bound")
        {
            return Err((waiting, full));
        }
        let from = waiting.source();
        let partition = waiting.partition;
        let client = self.clients.entry(from).or_default();
        client.bytes += bytes;
        client.schedule.join(partition);
        let queue = client.queues.entry(partition).or_default();
        if queue.is_empty() {
            self.deadlines.insert((deadline, self.next, from, partition));
        }
        queue.push_back(QueueEntry { number: self.next, bytes, deadline, waiting });
        self.schedule.join(from);
        *self.partitions.entry(partition).or_default() += bytes;
        self.bytes += bytes;
        self.next += 1;
        Ok(())
    }

    /// The limit that queueing another `bytes` would exceed, if any. A client's share is twice the
    /// free space for high priority, the free space for normal priority, and half of it for low
    /// priority.
    fn exceeded_limit(&self, waiting: &QueuedAppends, bytes: usize) -> Option<QueueLimit> {
        if self.bytes == 0 {
            return None;
        }
        let free = self.capacity.saturating_sub(self.bytes);
        let share = match waiting.priority().cmp(&Priority::NORMAL) {
            std::cmp::Ordering::Less => free / 2,
            std::cmp::Ordering::Equal => free,
            std::cmp::Ordering::Greater => free * 2,
        };
        if is_planted("lobby-without-shares") {
            return (bytes > free).then_some(QueueLimit::Node(self.bytes));
        }
        let client = self.bytes_of(waiting.source());
        let topic = self.partitions.get(&waiting.partition).copied().unwrap_or_default();
        if client > 0 && client + bytes > share {
            Some(QueueLimit::Client(client))
        } else if client > 0 && topic + bytes > TOPIC_SHARE * free {
            Some(QueueLimit::Topic(topic))
        } else if bytes > free {
            Some(QueueLimit::Node(self.bytes))
        } else {
            None
        }
    }

    /// Dequeues the next publishes in fair order, and passes over the partitions without room.
    pub(super) fn next(&mut self, has_room: impl Fn(PartitionId) -> bool) -> Option<QueuedAppends> {
        // Few partitions lack room, but many clients may wait for them.
        if !self.partitions.keys().copied().any(&has_room) {
            return None;
        }
        let (from, partition) = self.schedule.in_order().find_map(|from| {
            let client = self.clients.get(&from).expect("a scheduled client has queued publishes");
            Some((from, client.schedule.in_order().find(|&partition| has_room(partition))?))
        })?;
        Some(self.take(from, partition, true))
    }

    /// Whether publishes for this partition are queued.
    pub(super) fn holds(&self, partition: PartitionId) -> bool {
        self.partitions.contains_key(&partition)
    }

    /// Removes an entry whose deadline has passed, without charging it to the client's share.
    pub(super) fn pop_expired(&mut self, now: Time) -> Option<QueuedAppends> {
        let &(_, _, from, partition) = self.deadlines.first().filter(|first| first.0 <= now)?;
        Some(self.take(from, partition, false))
    }

    /// Removes a client's first entry for a partition.
    fn take(&mut self, from: Source, partition: PartitionId, is_charged: bool) -> QueuedAppends {
        let client = self.clients.get_mut(&from).expect("the client has queued publishes");
        let queue =
            client.queues.get_mut(&partition).expect("the client has a queue for the partition");
        let entry = queue.pop_front().expect("empty queues are removed");
        let QueueEntry { number, bytes, deadline, waiting } = entry;
        self.deadlines.remove(&(deadline, number, from, partition));
        if let Some(QueueEntry { number, deadline, .. }) = queue.front() {
            self.deadlines.insert((*deadline, *number, from, partition));
        }
        client.bytes -= bytes;
        if is_charged {
            client.schedule.charge(partition, bytes as u64);
            self.schedule.charge(from, bytes as u64);
        }
        if queue.is_empty() {
            client.queues.remove(&partition);
            client.schedule.leave(partition);
        }
        if client.queues.is_empty() {
            self.clients.remove(&from);
            self.schedule.leave(from);
        }
        self.bytes -= bytes;
        let held = self.partitions.get_mut(&partition).expect("the partition has queued bytes");
        *held -= bytes;
        if *held == 0 {
            self.partitions.remove(&partition);
        }
        waiting
    }

    /// The queued bytes of one client.
    pub(super) fn bytes_of(&self, from: Source) -> usize {
        self.clients.get(&from).map_or(0, |client| client.bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    /// The number of clients with queued publishes.
    pub(super) fn clients(&self) -> usize {
        self.schedule.waiting()
    }

    /// The earliest deadline.
    pub(super) fn wakeup(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, ..)| *deadline)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let held: usize = self.clients.values().map(|client| client.bytes).sum();
        if held != self.bytes || self.partitions.values().sum::<usize>() != self.bytes {
            return Err(format!(
                "the per-client ({held}) or per-partition sum of queued bytes differs from the \
                 recorded total {}",
                self.bytes
            ));
        }
        let mut queues = self.clients.values().flat_map(|client| client.queues.values());
        if queues.clone().count() != self.deadlines.len() {
            return Err(format!(
                "the admission queue has {} deadlines, but must have one per client and \
                 partition with queued publishes",
                self.deadlines.len()
            ));
        }
        let alone = queues.next().is_some_and(|queue| queue.len() == 1) && queues.next().is_none();
        if self.bytes > self.capacity && !alone {
            return Err(format!("{} bytes queued, the limit is {}", self.bytes, self.capacity));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::{Message, PublishOptions, PublishRequest};
    use crate::broker::request::ReplyTo;
    use crate::ids::RequestId;

    const ROOM: usize = 1 << 20;
    const LATER: Time = Time(1_000);

    fn waiting(from: u64, partition: u64, number: u64, priority: Priority) -> QueuedAppends {
        let id = format!("{from}-{number}");
        let payload = vec![0; 1_024 - OVERHEAD_BYTES - id.len()];
        let message = Message::published(id.parse().expect("a valid id"), payload);
        let options = PublishOptions { priority, ..PublishOptions::default() };
        let topic = "topic".parse().expect("a valid name");
        let request = PublishRequest { source: Source(from), topic, message, options };
        let appends = vec![Append::of_publish(ReplyTo::Client(RequestId(number)), request)];
        QueuedAppends { partition: PartitionId(partition), appends }
    }

    /// Queues publishes until one is rejected. Returns the number queued and the limit reached.
    fn fill(
        queue: &mut AdmissionQueue,
        from: u64,
        partition: u64,
        priority: Priority,
    ) -> (u64, QueueLimit) {
        for number in 0.. {
            let one = waiting(from, partition, number, priority);
            if let Err((_, full)) = queue.push(one, LATER) {
                assert_eq!(queue.check(), Ok(()));
                return (number, full);
            }
        }
        unreachable!("the queue is bounded")
    }

    #[test]
    fn greedy_client_leaves_half_of_the_queue_to_others() {
        let mut queue = AdmissionQueue::new(ROOM);
        assert_eq!(fill(&mut queue, 1, 1, Priority::NORMAL), (512, QueueLimit::Client(ROOM / 2)));
        let (taken, full) = fill(&mut queue, 2, 2, Priority::NORMAL);
        assert!((250..=258).contains(&taken), "{taken}");
        assert!(matches!(full, QueueLimit::Client(_)), "{full:?}");
        assert_eq!(queue.push(waiting(3, 3, 0, Priority::NORMAL), LATER).err().map(|e| e.1), None);
    }

    #[test]
    fn many_clients_of_one_topic_leave_room_for_other_topics() {
        let mut queue = AdmissionQueue::new(ROOM);
        for client in 1..100 {
            fill(&mut queue, client, 1, Priority::NORMAL);
        }
        let taken = ROOM / 1_024 - (queue.capacity() - queue.bytes()) / 1_024;
        assert!(
            (600..=800).contains(&taken),
            "expected two thirds, plus the first publish of each client: {taken}"
        );
        let (other, _) = fill(&mut queue, 200, 2, Priority::NORMAL);
        assert!(other > 100, "{other}");
    }

    #[test]
    fn first_publish_of_a_client_is_admitted_when_its_topic_share_is_full() {
        let mut queue = AdmissionQueue::new(ROOM);
        let high = Priority::new(9).expect("a valid priority");
        for client in 1..5 {
            fill(&mut queue, client, 1, high);
        }
        for client in 100..150 {
            let full = queue.push(waiting(client, 1, 0, Priority::NORMAL), LATER).err();
            assert_eq!(full.map(|(_, full)| full), None, "client {client}");
        }
    }

    #[test]
    fn low_priority_is_rejected_first() {
        let mut queue = AdmissionQueue::new(ROOM);
        let low = Priority::new(1).expect("a valid priority");
        let high = Priority::new(9).expect("a valid priority");
        let (few, _) = fill(&mut queue, 1, 1, low);
        let (more, _) = fill(&mut queue, 1, 1, Priority::NORMAL);
        let (most, _) = fill(&mut queue, 1, 1, high);
        assert!(few > 0 && more > 0 && most > 0, "{few} {more} {most}");
        assert!(few < 400, "{few}");
    }

    #[test]
    fn clients_alternate_and_each_partition_keeps_its_order() {
        let mut queue = AdmissionQueue::new(ROOM);
        for number in 0..8 {
            queue
                .push(waiting(1, 1, number, Priority::NORMAL), LATER)
                .expect("the queue has space");
        }
        for number in 0..4 {
            let partition = 1 + number % 2;
            queue
                .push(waiting(2, partition, number, Priority::NORMAL), LATER)
                .expect("the queue has space");
        }
        let order: Vec<String> = std::iter::from_fn(|| queue.next(|_| true))
            .filter_map(|one| Some(one.appends[0].content.messages()[0].id.as_ref()?.to_string()))
            .collect();
        let first: Vec<&str> = order.iter().take(8).map(|id| &id[..1]).collect();
        assert_eq!(first.iter().filter(|from| **from == "1").count(), 4, "{order:?}");
        let of = |from: &str| -> Vec<String> {
            order.iter().filter(|id| id.starts_with(from)).cloned().collect()
        };
        assert!(of("1").is_sorted(), "{order:?}");
        assert!(queue.is_empty());
        assert_eq!(queue.check(), Ok(()));
    }

    #[test]
    fn publish_expires_at_its_deadline() {
        let mut queue = AdmissionQueue::new(ROOM);
        queue.push(waiting(1, 1, 0, Priority::NORMAL), Time(10)).expect("the queue has space");
        queue.push(waiting(1, 1, 1, Priority::NORMAL), Time(20)).expect("the queue has space");
        assert!(queue.next(|_| true).is_some());
        assert!(queue.pop_expired(Time(10)).is_none(), "a dequeued publish does not expire");
        assert!(queue.pop_expired(Time(20)).is_some());
        assert!(queue.is_empty() && queue.wakeup().is_none());
    }

    #[test]
    fn expired_publishes_are_not_charged_to_the_client() {
        let mut queue = AdmissionQueue::new(ROOM);
        for number in 0..20 {
            let deadline = if number < 10 { Time(10) } else { LATER };
            queue
                .push(waiting(1, 1, number, Priority::NORMAL), deadline)
                .expect("the queue has space");
            queue
                .push(waiting(2, 2, number, Priority::NORMAL), LATER)
                .expect("the queue has space");
        }
        assert_eq!(std::iter::from_fn(|| queue.pop_expired(Time(10))).count(), 10);
        assert_eq!(queue.check(), Ok(()));
        let taken = std::iter::from_fn(|| queue.next(|_| true)).take(10);
        let of_first = taken.filter(|one| one.partition == PartitionId(1)).count();
        assert_eq!(of_first, 5, "expired publishes must not reduce the client's share");
    }

    #[test]
    fn dequeued_publishes_leave_no_deadlines_behind() {
        let mut queue = AdmissionQueue::new(ROOM);
        for number in 0..1_000 {
            queue
                .push(waiting(1, 1, number, Priority::NORMAL), LATER)
                .expect("the queue has space");
            if number > 0 {
                assert!(queue.next(|_| true).is_some());
            }
        }
        assert_eq!(queue.deadlines.len(), 1);
    }
}
