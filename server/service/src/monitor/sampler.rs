//! Samples this node once a second, and records the samples in its history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sprawl_core::broker::activity::{Activity, Traffic};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{DiskId, TopicName};
use sprawl_core::insight::history::History;
use sprawl_core::insight::series::{Metric, Subject};
use sprawl_core::time::WallTime;
use sprawl_io::archive::RequestCounts;
use sprawl_server_formats::duration::wall_now;
use tokio::time::Instant;

use super::file;
use super::sample::{NodeSample, PeerSample};
use super::state::{Monitor, blocking, lock};
use super::window::TrafficWindow;
use crate::Service;
use crate::host::{HostSample, HostSampler, percent};

/// The shortest time between samples, in milliseconds. CPU usage is too coarse over less.
const INTERVAL_MILLIS_MIN: u64 = 250;
/// The most seconds that a late sample fills with its mean. Earlier ones remain a gap.
const FILLED_SECONDS_MAX: u64 = 10;

/// The state that one sample passes to the next.
struct Sampler {
    service: Service,
    monitor: Arc<Monitor>,
    host: Option<Box<dyn HostSampler>>,
    window: TrafficWindow,
    /// The bytes sent to and received from each peer, up to the previous sample.
    peer_bytes: BTreeMap<DiskId, (u64, u64)>,
    /// The bytes to and from everything but peers, up to the previous sample.
    other_bytes: u64,
}

/// Loads the saved history, then samples until the node stops.
pub(super) async fn run(service: Service, monitor: Arc<Monitor>) -> Option<()> {
    let node = service.node().clone();
    let mut sampled_at = Instant::now();
    let mut sampler = blocking(move || Sampler::new(service, monitor)).await?;
    loop {
        // All nodes sample when a second ends, so that their series can be summed.
        let remaining = 1_000 - wall_now().0 % 1_000;
        let wait = if remaining < INTERVAL_MILLIS_MIN { remaining + 1_000 } else { remaining };
        tokio::time::sleep(Duration::from_millis(wait)).await;
        let activity = node.monitor().take_activity().await?;
        let previous = std::mem::replace(&mut sampled_at, Instant::now());
        let seconds = sampled_at.duration_since(previous).as_secs_f64();
        let ended_second = ((wall_now().0 + INTERVAL_MILLIS_MIN) / 1_000).saturating_sub(1);
        let step = move || {
            sampler.sample(WallTime(ended_second * 1_000), activity, seconds);
            sampler
        };
        sampler = blocking(step).await?;
    }
}

impl Sampler {
    fn new(service: Service, monitor: Arc<Monitor>) -> Self {
        let settings = &monitor.settings;
        let host = service.host().and_then(|host| host.sampler(&settings.interfaces));
        let peer_bytes = service.node().traffic().bytes_by_peer();
        let directory = settings.directory.as_deref();
        let load = |at| file::load(at, settings.history_bytes_max, service.node().encryption());
        if let Some(saved) = directory.and_then(load) {
            *lock(&monitor.history) = saved;
        }
        let other_bytes = non_peer_bytes(&service);
        Self { service, monitor, host, window: TrafficWindow::default(), peer_bytes, other_bytes }
    }

    /// Records the `seconds` that ended with the second at `time`.
    fn sample(&mut self, time: WallTime, mut activity: Activity, seconds: f64) {
        let view = self.service.view();
        lock(&self.monitor.reads).drain_into(&mut activity, &view);
        let mut sample = self.node_sample(time, &activity, &view, seconds);
        let mut topics: BTreeMap<TopicName, Traffic> = BTreeMap::new();
        for (id, &traffic) in &activity.partitions {
            if let Some(partition) = view.partitions.get(id).filter(|one| !one.topic.is_internal())
            {
                *topics.entry(partition.topic.clone()).or_default() += traffic;
            }
        }
        lock(&self.monitor.topics).add(&topics, |topic| view.topics.contains_key(topic));
        let mut history = lock(&self.monitor.history);
        for back in (0..(seconds.round() as u64).clamp(1, FILLED_SECONDS_MAX)).rev() {
            if history.advance(WallTime(time.0.saturating_sub(back * 1_000))) {
                record_node(&mut history, &sample);
                record_traffic(&mut history, &activity, &topics, seconds);
            }
        }
        drop(history);
        self.window.push(activity, seconds);
        sample.partitions = self.window.partitions();
        sample.subscriptions = self.window.subscriptions();
        *lock(&self.monitor.latest) = Some((Arc::new(sample), Instant::now()));
        self.monitor.sampled.cancel();
    }

    /// Measures the node as a whole.
    fn node_sample(
        &mut self,
        time: WallTime,
        activity: &Activity,
        view: &View,
        seconds: f64,
    ) -> NodeSample {
        let host = self.host.as_mut().map(|host| host.sample(seconds));
        let details = self.host.as_ref().and_then(|host| host.details());
        let own = details.as_ref().map(|details| details.process);
        let peers = self.peers(view, seconds);
        let before = std::mem::replace(&mut self.other_bytes, non_peer_bytes(&self.service));
        let network = self.other_bytes.saturating_sub(before) as f64 / seconds
            + peers.iter().map(|peer| peer.sent_byte_rate + peer.received_byte_rate).sum::<f64>();
        let mut usage = lock(&self.monitor.usage);
        usage.details = details;
        let total = usage.count(activity, view, seconds);
        drop(usage);
        let of_host = |value: fn(&HostSample) -> f64| host.as_ref().map_or(0.0, value);
        let host_memory = of_host(|host| percent(host.memory_used_bytes, host.memory_total_bytes));
        NodeSample {
            time,
            cpu: own.map_or(of_host(|host| host.cpu), |own| own.cpu_percent()),
            memory: own.map_or(host_memory, |own| own.memory_percent()),
            disk: of_host(|host| host.disk),
            network: if host.is_some() { network } else { 0.0 },
            disk_free_bytes: host.as_ref().map_or(0, |host| host.disk_free_bytes),
            message_rate: total.messages as f64 / seconds,
            byte_rate: total.bytes as f64 / seconds,
            replica_byte_rate: activity.replica_bytes as f64 / seconds,
            delivery_rate: total.deliveries as f64 / seconds,
            ack_rate: total.acks as f64 / seconds,
            backlog: activity.backlogs.values().sum(),
            connections: self.service.client_quotas().connections() as u64,
            host,
            peers,
            partitions: Vec::new(),
            subscriptions: Vec::new(),
        }
    }

    fn peers(&mut self, view: &View, seconds: f64) -> Vec<PeerSample> {
        let node = self.service.node();
        let before = std::mem::replace(&mut self.peer_bytes, node.traffic().bytes_by_peer());
        let latencies: BTreeMap<_, _> =
            node.peer_latencies().into_iter().map(|peer| (peer.disk, peer)).collect();
        let peers = view.nodes.keys().filter(|disk| **disk != node.identity().disk);
        let sample = |&disk: &DiskId| {
            let (sent, received) = self.peer_bytes.get(&disk).copied().unwrap_or_default();
            let (sent_before, received_before) = before.get(&disk).copied().unwrap_or_default();
            PeerSample {
                disk,
                sent_byte_rate: sent.saturating_sub(sent_before) as f64 / seconds,
                received_byte_rate: received.saturating_sub(received_before) as f64 / seconds,
                round_trip: latencies.get(&disk).and_then(|peer| peer.round_trip),
                is_congested: latencies.get(&disk).is_some_and(|peer| peer.is_congested),
            }
        };
        peers.map(sample).collect()
    }
}

/// Returns the bytes exchanged with clients, the object store, and by mirrors and connectors.
fn non_peer_bytes(service: &Service) -> u64 {
    let store = service.node().archive().map_or(0, |one| store_bytes(one.kind(), one.requests()));
    service.client_bytes() + store + sprawl_connectors::outside_bytes()
}

/// Returns the network traffic of an object store. That of a folder is file I/O.
fn store_bytes(kind: &str, counts: RequestCounts) -> u64 {
    if kind == "folder" { 0 } else { counts.bytes_sent + counts.bytes_read }
}

fn record_node(history: &mut History, sample: &NodeSample) {
    let values = [
        (Metric::Cpu, sample.cpu),
        (Metric::Memory, sample.memory),
        (Metric::Disk, sample.disk),
        (Metric::Network, sample.network),
        (Metric::MessageRate, sample.message_rate),
        (Metric::ByteRate, sample.byte_rate),
        (Metric::ReplicaByteRate, sample.replica_byte_rate),
        (Metric::DeliveryRate, sample.delivery_rate),
        (Metric::AckRate, sample.ack_rate),
        (Metric::Backlog, sample.backlog as f64),
        (Metric::Connections, sample.connections as f64),
    ];
    history.record(&Subject::Node, &values);
    let io = |input, output| [(Metric::InputByteRate, input), (Metric::OutputByteRate, output)];
    for peer in &sample.peers {
        let rates = io(peer.received_byte_rate, peer.sent_byte_rate);
        history.record(&Subject::Peer(peer.disk), &rates);
    }
    let Some(host) = &sample.host else { return };
    let swap = percent(host.swap_used_bytes, host.swap_total_bytes);
    history.record(&Subject::Node, &[(Metric::Swap, swap)]);
    for (core, &usage) in (0..).zip(&host.cpu_cores) {
        history.record(&Subject::Core(core), &[(Metric::Cpu, usage)]);
    }
    for disk in &host.disks {
        let used = percent(disk.total_bytes.saturating_sub(disk.available_bytes), disk.total_bytes);
        let [read, written] = io(disk.read_byte_rate, disk.write_byte_rate);
        history.record(&Subject::Disk(disk.mount.clone()), &[(Metric::Disk, used), read, written]);
    }
    for interface in &host.interfaces {
        let rates = io(interface.received_byte_rate, interface.sent_byte_rate);
        history.record(&Subject::Interface(interface.name.clone()), &rates);
    }
}

fn record_traffic(
    history: &mut History,
    activity: &Activity,
    topics: &BTreeMap<TopicName, Traffic>,
    seconds: f64,
) {
    let rates = |traffic: &Traffic| {
        [
            (Metric::MessageRate, traffic.messages as f64 / seconds),
            (Metric::ByteRate, traffic.bytes as f64 / seconds),
            (Metric::DeliveryRate, traffic.deliveries as f64 / seconds),
            (Metric::AckRate, traffic.acks as f64 / seconds),
        ]
    };
    for (topic, traffic) in topics {
        history.record(&Subject::Topic(topic.clone()), &rates(traffic));
    }
    for (id, traffic) in &activity.subscriptions {
        history.record(&Subject::Subscription(id.clone()), &rates(traffic));
    }
    for (id, &backlog) in &activity.backlogs {
        history.record(&Subject::Subscription(id.clone()), &[(Metric::Backlog, backlog as f64)]);
    }
    for (&id, traffic) in &activity.partitions {
        history.record(&Subject::Partition(id), &rates(traffic));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_remote_store_counts_as_network_traffic() {
        let counts = RequestCounts { bytes_sent: 30, bytes_read: 4, ..RequestCounts::default() };
        assert_eq!((store_bytes("s3", counts), store_bytes("folder", counts)), (34, 0));
    }
}
