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

mod events;
mod lobby;
mod turns;
mod window;

use std::time::Duration;

pub(crate) use lobby::Waiting;
pub use turns::Turns;
pub use window::Window;

use self::events::Announcer;
use self::lobby::{Full, Lobby};
use self::window::RATE_MIN;
use super::log::Submission;
use super::options::ShardOptions;
use super::request::ReplyTo;
use super::status::{AdmissionStatus, LoadLevel};
use crate::error::Refused;
use crate::ids::Source;
use crate::time::{Now, Time};

/// The minimum size of the window, in bytes.
const WINDOW_MIN: usize = 64 << 10;
/// The longest time that a publish waits in the admission queue before it is rejected.
pub(crate) const LOBBY_WAIT: Duration = Duration::from_secs(5);
/// The queue fill levels, in eighths, from which the load is high and severe. One greedy client
/// fills four eighths, three fill six, and seven fill seven.
const HIGH_EIGHTHS: usize = 4;
const SEVERE_EIGHTHS: usize = 7;

/// The admission controller of a shard.
#[derive(Debug)]
pub(crate) struct Admission {
    window: Window,
    lobby: Lobby,
    announcer: Announcer,
}

impl Admission {
    /// Creates the controller. `name` must identify the shard among all boots of all nodes.
    pub(crate) fn new(options: &ShardOptions, name: String) -> Self {
        let window = Window::new(WINDOW_MIN, options.in_flight_bytes);
        Self { window, lobby: Lobby::new(options.waiting_bytes), announcer: Announcer::new(name) }
    }

    /// Whether a publish may bypass the queue while `in_flight` bytes are not yet durable.
    pub(crate) fn is_open(&self, in_flight: usize) -> bool {
        self.lobby.is_empty() && self.window.is_open(in_flight)
    }

    /// Queues publishes, or returns them with the reason for their rejection.
    pub(crate) fn wait(&mut self, waiting: Waiting, now: Now) -> Result<(), (Waiting, Refused)> {
        self.window.is_short();
        let (clients, rate) = (self.lobby.clients().max(1), self.window.rate());
        let lasts = |bytes: usize, sharers: usize| {
            let rate = rate.unwrap_or(RATE_MIN);
            Duration::from_millis((bytes * sharers) as u64 * 1_000 / rate)
        };
        let own = self.lobby.held_by(source(&waiting.messages));
        let result = if rate.is_some() && lasts(own, clients) > LOBBY_WAIT {
            // The publish would time out in the queue, so reject it now. This needs a measured
            // rate: no publish is rejected on the default estimate.
            Err((waiting, Full::Client(own)))
        } else {
            self.lobby.enter(waiting, now.since_start + LOBBY_WAIT)
        };
        result.map_err(|(waiting, full)| {
            let refused = match full {
                Full::Client(held) => Refused::OverShare { retry_after: lasts(held, clients) },
                Full::Topic(held) | Full::Node(held) => {
                    Refused::Busy { retry_after: lasts(held, 1) }
                }
            };
            (waiting, refused)
        })
    }

    /// Dequeues the next publishes, if the window is open.
    pub(crate) fn next(&mut self, in_flight: usize) -> Option<Waiting> {
        if self.window.is_open(in_flight) { self.lobby.next() } else { None }
    }

    /// Removes queued publishes whose deadline has passed, and returns them with their error.
    pub(crate) fn give_up(&mut self, now: Time) -> Option<(Waiting, Refused)> {
        let waiting = self.lobby.give_up(now)?;
        Some((waiting, Refused::Busy { retry_after: LOBBY_WAIT }))
    }

    /// Updates the window. `submitted` is the total since the shard started, of which `in_flight`
    /// bytes are not yet durable.
    pub(crate) fn observe(&mut self, now: Now, entered: u64, in_flight: usize) {
        self.window.observe(now.since_start, entered, in_flight);
    }

    /// Returns a load event to publish, if one is due.
    pub(crate) fn announce(&mut self, now: Now) -> Option<Submission> {
        let status = self.status();
        self.announcer.announce(now, &status)
    }

    /// The bytes in the queue.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.lobby.bytes()
    }

    pub(crate) fn status(&self) -> AdmissionStatus {
        let (waiting, room) = (self.lobby.bytes(), self.lobby.room());
        let level = match waiting * 8 / room.max(1) {
            0 if waiting == 0 => LoadLevel::Calm,
            eighths if eighths < HIGH_EIGHTHS => LoadLevel::Elevated,
            eighths if eighths < SEVERE_EIGHTHS => LoadLevel::High,
            _ => LoadLevel::Severe,
        };
        AdmissionStatus {
            level,
            waiting_bytes: waiting as u64,
            waiting_clients: self.lobby.clients() as u64,
            window_bytes: self.window.limit() as u64,
            commit_latency: self.window.latency(),
        }
    }

    /// The next time at which a queued publish expires or a deferred load event is due.
    pub(crate) fn wakeup(&self) -> Option<Time> {
        [self.lobby.wakeup(), self.announcer.wakeup()].into_iter().flatten().min()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.lobby.check()
    }
}

/// The client that sent these publishes. They belong to one request, so they share a client.
pub(crate) fn source(messages: &[(ReplyTo, Submission)]) -> Source {
    messages.first().map_or(Source::NODE, |(_, submission)| submission.source)
}
