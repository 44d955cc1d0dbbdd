//! The checks that a node makes of itself: its disk, its links, and the partitions that it leads.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::status::ShardStatus;
use sprawl_core::ids::DiskId;
use sprawl_core::insight::warnings::{Countdown, SlowDisk, SlowLink};
use sprawl_io::FULL_PERCENT;
use sprawl_server_service::Service;
use sprawl_server_service::cluster::node_name;
use sprawl_server_service::host::Reading;
use sprawl_server_service::monitor::blocking;

use crate::mqtt::SessionLosses;
use crate::retention::Retention;
use crate::warning::{Kind, Warning, roughly};

/// The maximum number of peers that a warning names.
const NAMED_MAX: usize = 3;
/// The weight of one round in the smoothed changes of disk usage.
const CHANGE_WEIGHT: f64 = 0.1;

#[derive(Default)]
pub(crate) struct NodeChecks {
    retention: Retention,
    sessions: SessionLosses,
    space: DiskSpace,
    disk: SlowDisk,
    /// The sum of each shard's durable entries, which changes with every write.
    written: Vec<u64>,
    links: BTreeMap<DiskId, SlowLink>,
}

#[derive(Default)]
struct DiskSpace {
    countdown: Countdown,
    /// The previous headroom and size of the data directory, in bytes.
    previous: Option<(f64, f64)>,
    /// The smoothed loss of headroom and growth of the data directory, in bytes per round.
    lost: f64,
    grown: f64,
}

impl NodeChecks {
    pub(crate) async fn check(&mut self, service: &Service, now: Duration) -> Vec<Warning> {
        let name = service.node_id();
        let host = service.host().cloned();
        let reading = blocking(move || host.map(|host| host.read())).await.flatten();
        let shards = service.shard_statuses().await.ok();
        let mut warnings: Vec<Warning> = Vec::new();
        warnings.extend(reading.and_then(|reading| self.space.check(name, now, &reading)));
        warnings.extend(shards.as_ref().and_then(|shards| self.check_latency(name, shards)));
        warnings.extend(self.check_links(service));
        for warning in &mut warnings {
            warning.node = Some(name.to_owned());
        }
        if let Some(shards) = &shards {
            warnings.extend(self.retention.check(service, now, shards).await);
        }
        warnings.extend(self.sessions.check(service, now).await);
        warnings
    }

    fn check_latency(&mut self, name: &str, shards: &[ShardStatus]) -> Option<Warning> {
        self.written.resize(shards.len(), 0);
        let mut latency: Option<Duration> = None;
        for (shard, before) in shards.iter().zip(&mut self.written) {
            let written: u64 = shard.partitions.iter().map(|one| one.persisted.0).sum();
            // An idle shard keeps the latency of its last writes.
            if std::mem::replace(before, written) != written || shard.in_flight_bytes > 0 {
                latency = latency.max(Some(shard.admission.commit_latency));
            }
        }
        if !self.disk.observe(latency) {
            return None;
        }
        let (cause, remedy) = match shards.iter().any(|shard| shard.admission.waiting_bytes > 0) {
            true => ("publishes arrive faster than it writes", "use a faster disk, or add nodes"),
            false => (
                "no publishes queue for it, so the device is throttled, shared or failing",
                "check its I/O limits and the kernel log, or drain the node",
            ),
        };
        let latency = latency.or(shards.iter().map(|one| one.admission.commit_latency).max())?;
        let summary = format!("the disk of node {name} takes {} ms to write", latency.as_millis());
        Some(Warning::new(Kind::DiskSlow, summary, cause, remedy))
    }

    fn check_links(&mut self, service: &Service) -> Option<Warning> {
        let view = service.view();
        let mut slow = Vec::new();
        let mut measured = 0;
        self.links.retain(|disk, _| view.nodes.contains_key(disk));
        for peer in service.node().peer_latencies() {
            let Some(round_trip) = peer.round_trip else { continue };
            measured += 1;
            if let Some(usual) = self.links.entry(peer.disk).or_default().observe(round_trip) {
                let [now, usual] = [round_trip, usual].map(|time| time.as_millis());
                slow.push(format!("{} ({now} ms, usually {usual})", node_name(&view, peer.disk)));
            }
        }
        let (cause, remedy) = match slow.len() {
            0 => return None,
            count if count > 1 && count == measured => (
                "all its links are slow, so its own network or CPU is saturated",
                "check the load of its host, or drain the node",
            ),
            _ => (
                "the network between them is congested, or one end is overloaded",
                "check the route for saturation and packet loss, and the load of both hosts",
            ),
        };
        slow.truncate(NAMED_MAX);
        let summary =
            format!("node {} has slow round trips to {}", service.node_id(), slow.join(", "));
        Some(Warning::new(Kind::LinkSlow, summary, cause, remedy))
    }
}

impl DiskSpace {
    fn check(&mut self, name: &str, now: Duration, reading: &Reading) -> Option<Warning> {
        let room = |size: u64, used: u64| (size / 100 * FULL_PERCENT).saturating_sub(used);
        let total = Some(reading.disk_total_bytes).filter(|total| *total > 0)?;
        let on_disk = room(total, total.saturating_sub(reading.disk_available_bytes));
        let in_limit = reading.data_bytes_max.map_or(u64::MAX, |max| room(max, reading.data_bytes));
        let headroom = on_disk.min(in_limit) as f64;
        let data = reading.data_bytes as f64;
        if let Some((headroom_before, data_before)) = self.previous.replace((headroom, data)) {
            self.lost += (headroom_before - headroom - self.lost) * CHANGE_WEIGHT;
            self.grown += (data - data_before - self.grown) * CHANGE_WEIGHT;
        }
        // A disk that is full has a health finding of its own.
        let left = match self.countdown.observe(now, headroom) {
            Some(left) if headroom > 0.0 => left,
            Some(_) | None => return None,
        };
        let (cause, remedy) = if in_limit < on_disk {
            (
                "its data grows towards --disk-max-size",
                "raise that limit, shorten the retention of the largest topics, or add nodes",
            )
        } else if self.grown * 2.0 < self.lost {
            (
                "files outside its data directory grow",
                "remove them, or give the node its own volume",
            )
        } else {
            (
                "messages arrive faster than retention or archiving removes them",
                "enlarge the disk, shorten the retention of the largest topics, or add nodes",
            )
        };
        let summary = format!("the disk of node {name} will be full in about {}", roughly(left));
        let warning = Warning::new(Kind::DiskFilling, summary, cause, remedy);
        Some(Warning { time_left: Some(left), ..warning })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filling_disk_names_what_fills_it() {
        for (own, data_bytes_max, cause, seconds) in [
            (100, None, "messages arrive", 800),
            (0, None, "files outside", 800),
            (100, Some(5_000), "its data grows", 350),
        ] {
            let mut space = DiskSpace::default();
            let mut warning = None;
            for round in 0..=10 {
                let reading = Reading {
                    disk_total_bytes: 10_000,
                    disk_available_bytes: 10_000 - 100 * round,
                    data_bytes: own * round,
                    data_bytes_max,
                    ..Reading::default()
                };
                warning = space.check("n1", Duration::from_secs(10 * round), &reading);
            }
            let warning = warning.expect("the disk fills");
            assert!(warning.cause.starts_with(cause), "{warning:?}");
            assert_eq!(warning.time_left, Some(Duration::from_secs(seconds)));
        }
    }
}
