//! Seeded incidents over several shapes of load: every silent topic and stalled consumer is flagged
//! in time, and false alarms are rare. `--nocapture` prints the figures.

use std::f64::consts::TAU;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use sprawl_core::insight::warnings::{Progress, SAMPLE_INTERVAL, Silence, Stall};

const STEP: u64 = SAMPLE_INTERVAL.as_secs();
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
const DAYS: u64 = 7;
const SEEDS: u64 = 10;
/// The time for which an incident goes on after activity was due, in seconds.
const INCIDENT: u64 = 600;
/// The number of messages that the topic retains. Busy loads overrun a stalled consumer.
const RETAINED: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    Flat,
    Growing,
    DailyWave,
    OfficeHours,
    BurstsOverBase,
    Batches,
    Heartbeat,
    BatchConsumer,
    RandomBursts,
    Sparse,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Producer,
    Consumer,
}

struct Load {
    shape: Shape,
    random: ChaCha8Rng,
    scale: f64,
    period: u64,
    phase: u64,
    is_bursting: bool,
    /// The times at which harmless restarts of the producer and of the consumer end.
    restarts: [u64; 2],
}

impl Load {
    fn new(shape: Shape, seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let scale = [5.0, 40.0, 300.0, 5_000.0][seed as usize % 4];
        let period = [60, 127, 300, 900, HOUR][seed as usize % 5];
        let phase = random.next_u64() % DAY;
        Self { shape, random, scale, period, phase, is_bursting: false, restarts: [0; 2] }
    }

    fn uniform(&mut self) -> f64 {
        (self.random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn is_within(&self, time: u64, seconds: u64) -> bool {
        (time + self.phase) % self.period < seconds
    }

    /// A client restarts about every six hours, for up to 40 seconds.
    fn is_restarting(&mut self, client: Fault, time: u64) -> bool {
        if self.uniform() < STEP as f64 / (6 * HOUR) as f64 {
            self.restarts[client as usize] = time + self.random.next_u64() % 40;
        }
        time < self.restarts[client as usize]
    }

    fn messages(&mut self, time: u64) -> u64 {
        let of_day = (time + self.phase) % DAY;
        let factor = match self.shape {
            Shape::Flat | Shape::BatchConsumer => 1.0,
            Shape::Growing => 0.2 + time as f64 / DAY as f64,
            Shape::DailyWave => 1.1 + (TAU * of_day as f64 / DAY as f64).sin(),
            Shape::OfficeHours => f64::from((8 * HOUR..18 * HOUR).contains(&of_day)),
            Shape::BurstsOverBase => 1.0 + 20.0 * f64::from(self.is_within(time, STEP)),
            Shape::Batches => f64::from(self.is_within(time, self.period / 6)),
            Shape::Heartbeat => return u64::from(self.is_within(time, STEP)),
            Shape::RandomBursts => {
                let mean = if self.is_bursting { 30 } else { self.period };
                self.is_bursting ^= self.uniform() < STEP as f64 / mean as f64;
                f64::from(self.is_bursting)
            }
            Shape::Sparse => 4.0 / self.period as f64 / self.scale,
        };
        let mean = factor * self.scale * STEP as f64;
        if mean > 20.0 {
            return (mean * (0.5 + self.uniform())) as u64;
        }
        // Poisson arrivals.
        let mut count = 0;
        let mut product = self.uniform();
        while product > (-mean).exp() {
            count += 1;
            product *= self.uniform();
        }
        count
    }
}

#[derive(Debug, Default)]
struct Score {
    /// For each incident, the seconds from when activity was due until every node shows it.
    delays: Vec<u64>,
    false_alarms: u64,
}

/// Runs one topic with one consumer. Each day from the third on has one of the `faults`.
fn run(shape: Shape, seed: u64, faults: &[Fault], score: &mut Score) {
    let mut load = Load::new(shape, seed);
    let mut silence = Silence::default();
    let mut stall = Stall::default();
    let mut end = 0_u64;
    let mut read = 0;
    let mut buffered = 0;
    let mut raised = [false; 2];
    let mut begins = 2 * DAY + load.random.next_u64() % DAY;
    let mut due = None;
    let mut is_flagged = false;
    let mut was_sending = false;
    for time in (0..DAYS * DAY).step_by(STEP as usize) {
        let fault = (time >= begins).then(|| faults[(begins / DAY + seed) as usize % faults.len()]);
        let offered = load.messages(time);
        buffered = if fault == Some(Fault::Producer) { 0 } else { buffered + offered };
        let is_restarting = load.is_restarting(Fault::Producer, time);
        let published = if is_restarting { 0 } else { std::mem::take(&mut buffered) };
        end += published;
        let wants_to_read = match shape {
            Shape::BatchConsumer => load.is_within(time, STEP),
            _ => !load.is_restarting(Fault::Consumer, time),
        };
        let start = end.saturating_sub(RETAINED);
        read = if wants_to_read && fault != Some(Fault::Consumer) { end } else { read.max(start) };
        let now = Duration::from_millis(time * 1_000 + load.random.next_u64() % 300);
        silence.observe(now, published);
        stall.observe(now, Progress::new(start..end, end - read, 0));
        let flags = [silence.overdue().is_some(), stall.overdue().is_some()];
        for kind in [Fault::Producer, Fault::Consumer] {
            let is_new = flags[kind as usize] && !raised[kind as usize];
            score.false_alarms += u64::from(is_new && fault != Some(kind));
        }
        raised = flags;
        let Some(fault) = fault else {
            was_sending = offered > 0;
            continue;
        };
        let is_due =
            if fault == Fault::Producer { offered > 0 } else { wants_to_read && read < end };
        // The sample covers the step before it.
        due = due.or(is_due.then_some(time - STEP));
        // A batch that lacks only its last minute looks complete. Then the next one is due.
        let was_tail = was_sending && offered == 0 && time < begins + 60 + STEP;
        due.take_if(|_| fault == Fault::Producer && was_tail);
        let Some(since) = due else { continue };
        if flags[fault as usize] && !std::mem::replace(&mut is_flagged, true) {
            // Other nodes copy the warning up to one step later.
            score.delays.push(time + STEP - since);
        }
        if time >= since + INCIDENT {
            assert!(is_flagged, "{shape:?}, seed {seed}: missed the {fault:?} at {since}");
            begins = (time / DAY + 1) * DAY + 2 * HOUR + load.random.next_u64() % (22 * HOUR);
            due = None;
            is_flagged = false;
        }
    }
}

fn check(shapes: &[Shape], faults: &[Fault]) {
    for &shape in shapes {
        let mut score = Score::default();
        (0..SEEDS).for_each(|seed| run(shape, seed, faults, &mut score));
        let count = score.delays.len() as u64;
        let slowest = score.delays.iter().max();
        let daily = score.false_alarms as f64 / (SEEDS * DAYS) as f64;
        let text =
            format!("{count} incidents, slowest {slowest:?} s, {daily:.2} false alarms a day");
        println!("{shape:?}: {text}");
        assert!(count >= SEEDS * 2 && slowest <= Some(&120) && daily < 1.0, "{shape:?}: {text}");
    }
}

const BOTH: &[Fault] = &[Fault::Producer, Fault::Consumer];

#[test]
fn incidents_under_flat_and_growing_load_are_flagged() {
    check(&[Shape::Flat, Shape::Growing], BOTH);
}

#[test]
fn incidents_under_daily_load_are_flagged() {
    check(&[Shape::DailyWave, Shape::OfficeHours], BOTH);
}

#[test]
fn incidents_under_bursty_load_are_flagged() {
    check(&[Shape::BurstsOverBase, Shape::Batches, Shape::Heartbeat, Shape::BatchConsumer], BOTH);
}

/// Random traffic is never due at a known time, but its consumer is.
#[test]
fn random_pauses_raise_few_alarms_and_hide_no_stall() {
    check(&[Shape::RandomBursts, Shape::Sparse], &[Fault::Consumer]);
}
