//! Writers that send generated ids in lanes, as the SDKs do (rule D9).
//!
//! A batch is sent in one or more parts, each through any node and with its own retries. Its lane
//! takes the next batch once every message has a known outcome, and is given up otherwise.
//!
//! Some parts also have an attempt that the network delays, often until the end of the run. The
//! writer has stopped waiting for it. A partition must answer it as a duplicate, or refuse it.

use std::time::Duration;

use sprawl_core::broker::log::{LaneBatch, LaneId};
use sprawl_core::broker::request::Response;
use sprawl_core::ids::TopicName;

use super::clients::{ATTEMPTS_MAX, Operation};
use super::{Event, World};
use crate::plan::SimRng;

/// The RNG stream of the writers.
const STREAM: u64 = 19_601;
/// The share of the clients' turns in which a batch begins.
const BATCH_PERCENT: u64 = 40;
/// The share of parts that have a delayed attempt.
const DELAYED_PERCENT: u64 = 50;
/// The share of batches after which a lane stays idle, so that they remain its newest.
const LAST_BATCH_PERCENT: u64 = 15;
/// Below the number of a writer's lanes that a partition searches for an id that names no lane.
const LANES_PER_WRITER: usize = 32;
/// The longest delay of an attempt. A longer one than the faults last ends with the final checks.
const DELAY_MS_MAX: u64 = 30_000;
/// A delay up to this one is exact. A longer one lasts until the clients' next turn.
const SHORT_DELAY: Duration = Duration::from_millis(100);
/// The age from which a part is not sent again, because its ids last for only two minutes.
const AGE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Lanes {
    rng: SimRng,
    /// The lanes of all writers, by number.
    all: Vec<Lane>,
    /// The attempts that no writer waits for, each with the time at which it arrives.
    late: Vec<(Duration, Part)>,
}

#[derive(Default)]
struct Lane {
    /// The number of the newest batch.
    number: u64,
    /// The parts of that batch that are still being sent.
    open_parts: usize,
    is_given_up: bool,
}

/// The messages of one request.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) messages: Vec<(String, TopicName)>,
    /// `None` if a user sends the messages again, after an unknown outcome.
    pub(super) batch: Option<LaneBatch>,
    /// The time of the first attempt.
    begun: Duration,
    /// `None` if no writer waits for the response.
    retries: Option<Retries>,
}

#[derive(Clone, Copy)]
struct Retries {
    lane: usize,
    attempts_left: u32,
    has_delayed_attempt: bool,
}

impl Lanes {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: SimRng::new(seed, STREAM), all: Vec::new(), late: Vec::new() }
    }

    /// Begins the next batch of a free lane, or else of a new one. Returns that lane.
    fn begin_batch(&mut self, parts: usize) -> usize {
        let free = self.all.iter().position(|lane| lane.open_parts == 0 && !lane.is_given_up);
        let at = free.unwrap_or(self.all.len());
        if free.is_none() {
            self.all.push(Lane::default());
        }
        let lane = &mut self.all[at];
        lane.number += 1;
        lane.open_parts = parts;
        lane.is_given_up = self.rng.percent(LAST_BATCH_PERCENT);
        at
    }
}

impl World {
    pub(super) fn on_lane_turn(&mut self) {
        self.send_late_parts(self.now);
        if self.lanes.rng.percent(BATCH_PERCENT) {
            let parts = self.lanes.rng.pick(&[1, 1, 2, 3]);
            let lane = self.lanes.begin_batch(parts);
            (0..parts).for_each(|_| self.begin_part(lane));
        }
    }

    /// Sends the attempts whose delay ends by `time`.
    pub(super) fn send_late_parts(&mut self, time: Duration) {
        let due = Vec::from_iter(self.lanes.late.extract_if(.., |(at, _)| *at <= time));
        for (_, part) in due {
            if self.now < part.begun + AGE_MAX {
                self.send_request(Operation::PublishInLane(part));
            }
        }
    }

    pub(super) fn on_part_published(&mut self, part: Part, sent: Duration, response: Response) {
        let Part { messages, batch, begun, retries } = part;
        let failed = self.record_outcomes(messages, sent, response);
        let Some(retries) = retries else { return };
        if retries.attempts_left > 0 && !failed.is_empty() && !self.is_healed {
            let backoff = Duration::from_millis(self.lanes.rng.range(10, 500));
            let retries = Some(Retries { attempts_left: retries.attempts_left - 1, ..retries });
            let retry = Part { messages: failed, batch, begun, retries };
            return self.schedule(backoff, Event::Send(Operation::PublishInLane(retry)));
        }

        let unknown = self.give_up(failed);
        let lane = &mut self.lanes.all[retries.lane];
        lane.open_parts -= 1;
        if unknown.is_empty() {
            return;
        }
        lane.is_given_up = true;
        // A user's resend enters the dedup window, from which damage can remove ids (rule P8a). So
        // no other attempt may follow it.
        if !retries.has_delayed_attempt && !self.is_healed {
            self.delay_part(Part { messages: unknown, batch: None, begun, retries: None });
        }
    }

    fn begin_part(&mut self, lane: usize) {
        let writer = format!("l{}", lane / LANES_PER_WRITER);
        let number = self.lanes.all[lane].number;
        let batch = Some(LaneBatch { lane: LaneId::new(&writer, lane as u64), number });
        let mut messages = Vec::new();
        for _ in 0..self.lanes.rng.range(1, 3) {
            let id = format!("{writer}-{}", self.next_number());
            messages.push((id, self.plan.topic(self.lanes.rng.range(0, 5) as usize)));
        }
        let part = Part { messages, batch, begun: self.now, retries: None };
        let has_delayed_attempt = self.lanes.rng.percent(DELAYED_PERCENT);
        if has_delayed_attempt {
            // That attempt may store a message although all others are refused.
            self.clients.history.unknown.extend(part.messages.iter().map(|(id, _)| id.clone()));
            self.delay_part(part.clone());
        }
        let attempts_left = self.lanes.rng.pick(&[0, 1, ATTEMPTS_MAX]);
        let retries = Some(Retries { lane, attempts_left, has_delayed_attempt });
        self.send_request(Operation::PublishInLane(Part { retries, ..part }));
    }

    /// Sends a part later. No timer may outlast the faults by much, because the final read-back
    /// would miss the messages.
    fn delay_part(&mut self, part: Part) {
        let delay = Duration::from_millis(self.lanes.rng.log_range(1, DELAY_MS_MAX));
        if delay <= SHORT_DELAY {
            self.schedule(delay, Event::Send(Operation::PublishInLane(part)));
        } else {
            self.lanes.late.push((self.now + delay, part));
        }
    }
}
