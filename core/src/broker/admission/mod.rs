//! Admission control for publishes: backpressure, fair queueing and load shedding in one shard.
//!
//! The bytes of a publish are either in flight or queued. `AdmissionWindow` limits the bytes in
//! flight to the disk, and adapts to the measured commit latency. While the window is closed,
//! publishes wait in `AdmissionQueue`, which shares bytes fairly among clients, and among the
//! partitions of each client.
//!
//! While the queue has space, a client is not rejected for the load of other clients. A client may
//! queue as many bytes as are still free (the dynamic threshold of Choudhury and Hahne, 1998), so
//! one greedy client fills half of the queue and leaves the other half to the rest.
//!
//! # L1. Publishes are queued fairly before the append
//!
//! *Without it:* clients with 64 and 4 connections are served 16 to 1, and all wait behind the
//! busiest.
//!
//! # L2. A client may queue as many bytes as are free
//!
//! *Without it:* the first client to fill the queue locks out all others.
//!
//! # L3. Queued publishes are shed after 5 s
//!
//! A publish that cannot be served in that time is rejected at once.
//!
//! *Without it:* a node at ten times its capacity answers every request after the client's
//! deadline.
//!
//! # L4. Internal publishes bypass the queue
//!
//! These are dead letters and the node's events.
//!
//! *Without it:* a dead letter waits behind messages that may never be delivered either.
//!
//! # L7. Publishes wait while their partition's replication backlog is full
//!
//! Those for other partitions pass them.
//!
//! *Without it:* a client that sends faster than the followers write is rejected instead of slowed
//! down, although nothing has failed.

mod events;
mod fair_queue;
mod queue;
mod window;

use std::time::Duration;

pub(crate) use queue::QueuedAppends;

use super::log::PublishRequest;
use super::options::ShardOptions;
use super::status::{AdmissionStatus, LoadLevel};
use crate::error::Refused;
use crate::ids::PartitionId;
use crate::small_limits::Limit;
use crate::time::{Now, Time};
use events::LoadAnnouncer;
use queue::{AdmissionQueue, QueueLimit};
use window::{AdmissionWindow, RATE_MIN};

/// The minimum size of the window, in bytes.
const WINDOW_MIN: Limit<usize> = Limit::new(64 << 10, "admission-window-bytes", &[4_000, 16_000]);
/// The longest time that a publish waits in the admission queue before it is rejected.
pub(crate) const ADMISSION_WAIT: Duration = Duration::from_secs(5);
/// The queue fill levels, in eighths, at which the load becomes high and severe. One greedy client
/// fills 4/8 of the queue, three clients fill 6/8, and seven fill 7/8.
const HIGH_EIGHTHS: usize = 4;
const SEVERE_EIGHTHS: usize = 7;

/// The admission controller of a shard.
#[derive(Debug)]
pub(crate) struct Admission {
    window: AdmissionWindow,
    queue: AdmissionQueue,
    /// Whether all queued publishes wait for their partitions, and none for the window.
    only_partitions_are_full: bool,
    announcer: LoadAnnouncer,
}

impl Admission {
    /// Creates the controller. `name` must identify the shard among all boots of all nodes.
    pub(crate) fn new(options: &ShardOptions, name: String) -> Self {
        let window = AdmissionWindow::new(WINDOW_MIN.get(), options.in_flight_bytes);
        Self {
            window,
            queue: AdmissionQueue::new(options.waiting_bytes),
            only_partitions_are_full: false,
            announcer: LoadAnnouncer::new(name),
        }
    }

    /// Whether no publish has to wait for the window while `in_flight` bytes are not yet durable.
    pub(crate) fn is_open(&self, in_flight: usize) -> bool {
        (self.queue.is_empty() || self.only_partitions_are_full) && self.window.is_open(in_flight)
    }

    /// Whether a publish to a partition that has room may bypass the queue.
    pub(crate) fn is_open_to(&self, partition: PartitionId, in_flight: usize) -> bool {
        self.is_open(in_flight) && !self.queue.holds(partition)
    }

    /// Queues publishes, or returns them with the reason for their rejection.
    pub(crate) fn enqueue(
        &mut self,
        waiting: QueuedAppends,
        in_flight: usize,
        now: Now,
    ) -> Result<(), (QueuedAppends, Refused)> {
        if !self.is_open(in_flight) {
            self.window.mark_saturated();
        }
        let clients = self.queue.clients().max(1);
        let rate = self.window.rate();
        let drain_time = |bytes: usize, client_count: usize| {
            let rate = rate.unwrap_or(RATE_MIN);
            Duration::from_millis((bytes * client_count) as u64 * 1_000 / rate)
        };
        let own = self.queue.bytes_of(waiting.source());
        let result = if rate.is_some() && drain_time(own, clients) > ADMISSION_WAIT {
            // The publish would time out in the queue, so reject it now. This needs a measured
            // rate: no publish is rejected on the default estimate.
            Err((waiting, QueueLimit::Client(own)))
        } else {
            self.queue.push(waiting, now.since_start + ADMISSION_WAIT)
        };
        result.map_err(|(waiting, limit)| {
            let refused = match limit {
                QueueLimit::Client(held) => {
                    Refused::OverShare { retry_after: drain_time(held, clients) }
                }
                QueueLimit::Topic(held) | QueueLimit::Node(held) => {
                    Refused::Busy { retry_after: drain_time(held, 1) }
                }
            };
            (waiting, refused)
        })
    }

    /// Dequeues the next publishes for a partition that has room, if the window is open.
    pub(crate) fn next(
        &mut self,
        in_flight: usize,
        has_room: impl Fn(PartitionId) -> bool,
    ) -> Option<QueuedAppends> {
        let is_open = self.window.is_open(in_flight);
        let next = if is_open { self.queue.next(has_room) } else { None };
        self.only_partitions_are_full = is_open && next.is_none();
        next
    }

    /// Removes queued publishes whose deadline has passed, and returns them with their error.
    pub(crate) fn pop_expired(&mut self, now: Time) -> Option<(QueuedAppends, Refused)> {
        let waiting = self.queue.pop_expired(now)?;
        Some((waiting, Refused::Busy { retry_after: ADMISSION_WAIT }))
    }

    /// Adapts the admission window to the disk's progress. `submitted` is the total bytes sent to
    /// the disk since the shard started, of which `in_flight` are not yet durable.
    pub(crate) fn observe(&mut self, now: Now, submitted: u64, in_flight: usize) {
        self.window.observe(now.since_start, submitted, in_flight);
    }

    /// Returns a load event to publish, if one is due.
    pub(crate) fn announce(&mut self, now: Now) -> Option<PublishRequest> {
        let status = self.status();
        self.announcer.announce(now, &status)
    }

    /// Whether every publish that was queued at or before `time` has left the queue.
    pub(crate) fn has_dequeued_until(&self, time: Time) -> bool {
        self.queue.wakeup().is_none_or(|earliest| earliest > time + ADMISSION_WAIT)
    }

    /// The bytes in the queue.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.queue.bytes()
    }

    pub(crate) fn status(&self) -> AdmissionStatus {
        let waiting = self.queue.bytes();
        let capacity = self.queue.capacity();
        let level = match waiting * 8 / capacity.max(1) {
            0 if waiting == 0 => LoadLevel::Calm,
            eighths if eighths < HIGH_EIGHTHS => LoadLevel::Elevated,
            eighths if eighths < SEVERE_EIGHTHS => LoadLevel::High,
            _ => LoadLevel::Severe,
        };
        AdmissionStatus {
            level,
            waiting_bytes: waiting as u64,
            waiting_clients: self.queue.clients() as u64,
            window_bytes: self.window.limit() as u64,
            commit_latency: self.window.latency(),
        }
    }

    /// The next time at which a queued publish or the latency expires, or a load event is due.
    pub(crate) fn wakeup(&self) -> Option<Time> {
        [self.queue.wakeup(), self.announcer.wakeup(), self.window.wakeup()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.queue.check()
    }
}
