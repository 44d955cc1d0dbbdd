//! Admission control under overload: clients with different rates offer ten times what the disk can
//! write.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::error::Refused;
use sprawl_core::ids::*;
use sprawl_core::time::Time;

use crate::harness::{Disk, Node, Unsynced, plain_message, topic};

const PAYLOAD_BYTES: usize = 1_024;
/// The disk's throughput in messages per second. Each sync also takes `SYNC_LATENCY`.
const CAPACITY: u64 = 4_000;
const SYNC_LATENCY: Duration = Duration::from_millis(2);
const WAITING_BYTES: usize = 8 << 20;
const TICK: Duration = Duration::from_millis(1);

/// A disk with limited throughput.
struct SlowDisk {
    /// The completion time of the current sync, and the number of writes that it covers.
    busy: Option<(Time, usize)>,
}

impl SlowDisk {
    fn work(&mut self, node: &mut Node) {
        if let Some((until, count)) = self.busy
            && until <= node.now.since_start
        {
            (0..count).for_each(|_| node.sync_one());
            self.busy = None;
        }
        if self.busy.is_none() && !node.unsynced.is_empty() {
            let mut count = 0;
            let mut messages = 0;
            for one in &node.unsynced {
                if let Unsynced::Store(_, store) = one {
                    messages += store.records.len() as u64;
                }
                count += 1;
                if messages >= 2_000 {
                    break;
                }
            }
            let until = node.now.since_start + SYNC_LATENCY + write_time(messages);
            self.busy = Some((until, count));
        }
    }
}

fn write_time(messages: u64) -> Duration {
    Duration::from_micros(messages * 1_000_000 / CAPACITY)
}

/// An open-loop client: it publishes at a fixed rate regardless of the responses.
#[derive(Default)]
struct Client {
    /// Messages per second.
    rate: u64,
    sent: u64,
    stored: u64,
    rejected: u64,
    latencies: Vec<Duration>,
    retry_afters: Vec<Duration>,
}

impl Client {
    fn with_rate(rate: u64) -> Self {
        Self { rate, ..Self::default() }
    }
}

/// Clients that publish to one node, each with its own `Source`.
struct Workload {
    node: Node,
    disk: SlowDisk,
    clients: Vec<Client>,
    pending: BTreeMap<RequestId, (usize, Time)>,
    peak_bytes: u64,
    topics: fn(usize) -> TopicName,
}

impl Workload {
    fn new(clients: Vec<Client>, topics: fn(usize) -> TopicName) -> Self {
        let options = ShardOptions { waiting_bytes: WAITING_BYTES, ..ShardOptions::default() };
        let mut node = Node::start_with(Disk::default(), options);
        node.publish("first");
        node.sync();
        let disk = SlowDisk { busy: None };
        let open = BTreeMap::new();
        Self { node, disk, clients, pending: open, peak_bytes: 0, topics }
    }

    fn run(&mut self, duration: Duration) {
        let end = self.node.now.since_start + duration;
        let began = self.node.now.since_start;
        let before: Vec<u64> = self.clients.iter().map(|client| client.sent).collect();
        while self.node.now.since_start < end {
            self.node.advance(TICK);
            let elapsed = self.node.now.since_start.since(began).as_micros() as u64;
            for (at, before) in before.iter().enumerate() {
                let due = before + self.clients[at].rate * elapsed / 1_000_000;
                while self.clients[at].sent < due {
                    self.send(at);
                }
            }
            self.disk.work(&mut self.node);
            self.collect();
            let held = self.node.shards.iter().map(|shard| {
                let status = shard.status();
                status.in_flight_bytes + status.admission.waiting_bytes
            });
            self.peak_bytes = self.peak_bytes.max(held.max().unwrap_or_default());
        }
    }

    fn send(&mut self, at: usize) {
        let client = &mut self.clients[at];
        client.sent += 1;
        let mut message = plain_message(&format!("{at}-{}", client.sent));
        message.payload = Some(Bytes::from(vec![0; PAYLOAD_BYTES]));
        let source = Source(at as u64 + 1);
        let submission = PublishRequest {
            source,
            topic: (self.topics)(at),
            message,
            options: PublishOptions::default(),
        };
        let id = self.node.request(Request::Publish(submission));
        self.pending.insert(id, (at, self.node.now.since_start));
    }

    fn collect(&mut self) {
        let responses = std::mem::take(&mut self.node.responses);
        for (id, response) in responses {
            let Some((at, sent)) = self.pending.remove(&id) else { continue };
            let client = &mut self.clients[at];
            match response {
                Response::Published { .. } => {
                    client.stored += 1;
                    client.latencies.push(self.node.now.since_start.since(sent));
                }
                Response::Refused(
                    Refused::OverShare { retry_after } | Refused::Busy { retry_after },
                ) => {
                    client.rejected += 1;
                    client.retry_afters.push(retry_after);
                }
                other => panic!("unexpected publish response: {other:?}"),
            }
        }
    }

    /// Stops publishing, and runs until every publish has a response.
    fn drain(&mut self) {
        self.clients.iter_mut().for_each(|client| client.rate = 0);
        self.run(Duration::from_secs(12));
        assert_eq!(self.pending.len(), 0, "every publish has a response");
    }
}

fn percentile(latencies: &mut [Duration], percent: usize) -> Duration {
    latencies.sort_unstable();
    latencies[(latencies.len() - 1) * percent / 100]
}

#[test]
fn greedy_client_does_not_starve_light_clients() {
    let duration = Duration::from_secs(20);
    let share = CAPACITY / 5;
    let mut clients = vec![Client::with_rate(10 * CAPACITY)];
    clients.extend((0..4).map(|_| Client::with_rate(share)));
    let mut workload = Workload::new(clients, |_| topic());
    workload.run(duration);
    workload.drain();
    let stored: u64 = workload.clients.iter().map(|client| client.stored).sum();
    let goodput = stored * 100 / (CAPACITY * duration.as_secs());
    println!("goodput {goodput} % of disk throughput, peak memory {} bytes", workload.peak_bytes);
    assert!(goodput >= 90, "{goodput} %");
    for client in &mut workload.clients[1..] {
        let served = client.stored * 100 / client.sent;
        let p99 = percentile(&mut client.latencies, 99);
        println!("light client: {served} % stored, p99 {} ms", p99.as_millis());
        assert!(served >= 90, "{served} %");
        assert!(p99 < Duration::from_secs(1), "{p99:?}");
    }
    let greedy = &mut workload.clients[0];
    assert!(greedy.rejected > greedy.stored, "{} {}", greedy.rejected, greedy.stored);
    assert!(greedy.stored >= share * duration.as_secs() * 9 / 10, "{}", greedy.stored);
    let limit = (WAITING_BYTES + (4 << 20)) as u64;
    assert!(
        workload.peak_bytes <= limit,
        "{} bytes exceed the limit of {limit}",
        workload.peak_bytes
    );
}

#[test]
fn retry_after_approximates_the_backlog_drain_time() {
    let mut workload = Workload::new(vec![Client::with_rate(10 * CAPACITY)], |_| topic());
    workload.run(Duration::from_secs(10));
    let backlog = workload.node.shards.iter().map(|shard| shard.status().admission.waiting_bytes);
    let drain_time = write_time(backlog.max().expect("node has shards") / PAYLOAD_BYTES as u64);
    let reported = *workload.clients[0].retry_afters.last().expect("client was rejected");
    println!("retry after {reported:?}; the backlog drains in {drain_time:?}");
    assert!(
        reported > drain_time / 2 && reported < drain_time * 2,
        "{reported:?} for {drain_time:?}"
    );
    workload.drain();
}

#[test]
fn light_load_is_never_rejected() {
    let light = (0..20).map(|_| Client::with_rate(CAPACITY / 50)).collect();
    let mut workload =
        Workload::new(light, |at| format!("light.{at}").parse().expect("valid name"));
    workload.run(Duration::from_secs(20));
    workload.drain();
    let rejected: u64 = workload.clients.iter().map(|client| client.rejected).sum();
    assert_eq!(rejected, 0);
}

#[test]
fn light_client_is_not_rejected_next_to_greedy_clients() {
    let mut clients: Vec<Client> = (0..5).map(|_| Client::with_rate(2 * CAPACITY)).collect();
    clients.push(Client::with_rate(20));
    let mut workload =
        Workload::new(clients, |at| format!("topic.{at}").parse().expect("valid name"));
    workload.run(Duration::from_secs(10));
    workload.drain();
    let light = workload.clients.last_mut().expect("client exists");
    assert_eq!(light.rejected, 0);
    let p99 = percentile(&mut light.latencies, 99);
    println!("a light client among five greedy ones: p99 {} ms", p99.as_millis());
    assert!(p99 < Duration::from_secs(1), "{p99:?}");
}

#[test]
fn burst_within_the_queue_limit_is_not_rejected() {
    let mut node = Node::start_with(Disk::default(), ShardOptions::default());
    node.publish("first");
    node.sync();
    let mut ids = Vec::new();
    for number in 0..2_000 {
        let mut message = plain_message(&format!("{number}"));
        message.payload = Some(Bytes::from(vec![0; 10 * PAYLOAD_BYTES]));
        let submission = PublishRequest {
            source: Source(1),
            topic: topic(),
            message,
            options: PublishOptions::default(),
        };
        ids.push(node.request(Request::Publish(submission)));
    }
    node.sync();
    for id in ids {
        let response = node.responses.remove(&id);
        assert!(matches!(response, Some(Response::Published { .. })), "{response:?}");
    }
}

#[test]
fn load_level_is_published_to_the_events_topic() {
    let mut workload = Workload::new(vec![Client::with_rate(10 * CAPACITY)], |_| topic());
    workload.run(Duration::from_secs(5));
    workload.drain();
    let events: TopicName = "_events".parse().expect("valid name");
    let mut reported = VecDeque::new();
    for bytes in workload.node.disk.logs.values().flatten() {
        let text = String::from_utf8_lossy(bytes);
        if let Some(at) = text.find("{\"event\":\"load\"") {
            reported.push_back(text[at..].to_owned());
        }
    }
    println!("{events}: {reported:?}");
    let high = reported.iter().any(|event| event.contains("\"level\":\"high\""));
    let calm = reported.iter().any(|event| event.contains("\"level\":\"calm\""));
    assert!(high && calm, "{reported:?}");
}
