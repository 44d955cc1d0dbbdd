//! Samples the host through sysinfo. It never lists processes, which is slow and takes memory.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;

use sprawl_io::cgroup::{self, CgroupCpu};
use sysinfo::{DiskRefreshKind, Disks, Networks, System};

use super::allowance::CpuAllowance;
use super::details::{HostDetails, PacketSample};
use super::file_system;
use super::process::{ProcessMeter, SUPPORTED_SYSTEM};
use super::sample::{DiskSample, HostSample, HostSampler, InterfaceSample, percent};
use super::tcp::TcpMeter;

/// Maximum number of cores, file systems and interfaces that a sample lists.
const CORES_MAX: usize = 1_024;
const DISKS_MAX: usize = 16;
const INTERFACES_MAX: usize = 32;
/// The number of samples that share one measurement of the data directory's size.
const SAMPLES_PER_WALK: u64 = 30;

/// The data directory, and the means to measure its size.
pub(super) struct DataDirectory {
    pub(super) path: PathBuf,
    pub(super) bytes_max: Option<u64>,
    pub(super) measure: fn(&std::path::Path) -> u64,
}

/// The sampler of the host that this process runs on.
pub(super) struct MachineSampler {
    system: System,
    disks: Disks,
    networks: Networks,
    /// The names of the interfaces to report; empty for all.
    interfaces: Vec<String>,
    data: DataDirectory,
    data_bytes: u64,
    samples: u64,
    /// The previous reading of the cgroup's CPU, if it has a quota.
    quota: Option<CgroupCpu>,
    process: ProcessMeter,
    tcp: TcpMeter,
    /// The dropped packets of each listed interface, up to the previous sample.
    drops: BTreeMap<String, u64>,
    details: Option<HostDetails>,
}

impl MachineSampler {
    /// Takes the readings that the first sample's rates start from.
    pub(super) fn new(
        data: DataDirectory,
        interfaces: &[String],
        allowance: Option<CpuAllowance>,
    ) -> Self {
        let mut system = System::new().expect(SUPPORTED_SYSTEM);
        system.refresh_cpu_usage();
        let networks = Networks::new_with_refreshed_list().expect(SUPPORTED_SYSTEM);
        for name in interfaces.iter().filter(|name| !networks.contains_key(OsStr::new(name))) {
            tracing::warn!(interface = name, "a selected network interface does not exist");
        }
        let disks =
            Disks::new_with_refreshed_list_specifics(disk_statistics()).expect(SUPPORTED_SYSTEM);
        let interfaces = interfaces.to_vec();
        let quota = cgroup::cpu();
        Self {
            system,
            disks,
            networks,
            interfaces,
            data,
            data_bytes: 0,
            samples: 0,
            quota,
            process: ProcessMeter::new(allowance),
            tcp: TcpMeter::default(),
            drops: BTreeMap::new(),
            details: None,
        }
    }

    /// Returns the usage of the cgroup's CPU quota, or else of all cores, in percent.
    fn cpu_usage(&mut self, seconds: f64) -> f64 {
        let before = std::mem::replace(&mut self.quota, cgroup::cpu());
        match before.zip(self.quota) {
            Some((before, now)) => quota_usage(before, now, self.system.cpus().len(), seconds),
            None => f64::from(self.system.global_cpu_usage()),
        }
    }

    /// Returns the disk usage in percent, and the free bytes.
    fn data_usage(&mut self) -> (f64, u64) {
        let (total, free) = file_system::space(&self.data.path);
        let usage = percent(total.saturating_sub(free), total);
        let Some(limit) = self.data.bytes_max else { return (usage, free) };
        if self.samples.is_multiple_of(SAMPLES_PER_WALK) {
            self.data_bytes = (self.data.measure)(&self.data.path);
        }
        let used = self.data_bytes;
        (usage.max(percent(used, limit)), free.min(limit.saturating_sub(used)))
    }

    fn disks(&mut self, seconds: f64) -> Vec<DiskSample> {
        self.disks.refresh_specifics(true, disk_statistics());
        // Containers mount single files, such as /etc/hosts.
        let disks = self.disks.iter().filter(|disk| disk.mount_point().is_dir());
        // The first reading of a newly mounted disk is its total since the host started.
        let rate = |new: u64, total: u64| if new == total { 0.0 } else { new as f64 / seconds };
        let sample = |disk: &sysinfo::Disk| {
            let (total_bytes, available_bytes) = file_system::space(disk.mount_point());
            DiskSample {
                mount: disk.mount_point().to_string_lossy().into_owned(),
                total_bytes,
                available_bytes,
                read_byte_rate: rate(disk.usage().read_bytes, disk.usage().total_read_bytes),
                write_byte_rate: rate(disk.usage().written_bytes, disk.usage().total_written_bytes),
            }
        };
        let mut disks: Vec<DiskSample> = disks.map(sample).collect();
        disks.sort_by(|a, b| a.mount.cmp(&b.mount));
        disks.dedup_by(|a, b| a.mount == b.mount);
        disks.truncate(DISKS_MAX);
        disks
    }

    /// Returns the total byte rate of the selected interfaces, and those with the most traffic.
    fn interfaces(&mut self, seconds: f64) -> (f64, Vec<InterfaceSample>) {
        self.networks.refresh(true);
        let named =
            self.networks.iter().map(|(name, one)| (name.to_string_lossy().into_owned(), one));
        let mut selected: Vec<_> = named.collect();
        selected.retain(|(name, _)| self.interfaces.is_empty() || self.interfaces.contains(name));
        let bytes: u64 = selected.iter().map(|(_, one)| one.received() + one.transmitted()).sum();
        selected.sort_by_key(|(_, one)| std::cmp::Reverse(one.total_received()));
        selected.truncate(INTERFACES_MAX);
        selected.sort_by(|(left, _), (right, _)| left.cmp(right));
        let listed = selected.into_iter().map(|(name, one)| InterfaceSample {
            received_byte_rate: one.received() as f64 / seconds,
            sent_byte_rate: one.transmitted() as f64 / seconds,
            errors: one.total_errors_on_received() + one.total_errors_on_transmitted(),
            drops: dropped_packets(&name),
            name,
        });
        (bytes as f64 / seconds, listed.collect())
    }

    fn packets(&mut self, listed: &[InterfaceSample], seconds: f64) -> Vec<PacketSample> {
        let drops = listed.iter().filter_map(|one| Some((one.name.clone(), one.drops?)));
        // Sysfs gives only totals of drops, so their rate needs the previous sample.
        let before = std::mem::replace(&mut self.drops, drops.collect());
        let rate = |count: u64| count as f64 / seconds;
        let sample = |one: &InterfaceSample| {
            let counts = self.networks.get(OsStr::new(&one.name))?;
            let drops = one.drops.zip(before.get(&one.name).copied());
            Some(PacketSample {
                interface: one.name.clone(),
                received_rate: rate(counts.packets_received()),
                sent_rate: rate(counts.packets_transmitted()),
                error_rate: rate(counts.errors_on_received() + counts.errors_on_transmitted()),
                drop_rate: rate(drops.map_or(0, |(now, before)| now.saturating_sub(before))),
                received: counts.total_packets_received(),
                sent: counts.total_packets_transmitted(),
                errors: one.errors,
                drops: one.drops,
            })
        };
        listed.iter().filter_map(sample).collect()
    }
}

impl HostSampler for MachineSampler {
    fn sample(&mut self, seconds: f64) -> HostSample {
        self.system.refresh_cpu_usage();
        self.system.refresh_memory();
        let cpu = self.cpu_usage(seconds);
        let (disk, disk_free_bytes) = self.data_usage();
        let disks = self.disks(seconds);
        let (network, interfaces) = self.interfaces(seconds);
        let packets = self.packets(&interfaces, seconds);
        self.samples += 1;
        let system = &self.system;
        let cgroup = cgroup::memory().filter(|memory| memory.limit < system.total_memory());
        let memory_total_bytes = cgroup.map_or(system.total_memory(), |memory| memory.limit);
        let host_cores = system.cpus().len().max(1) as f64;
        let cores_max = self.quota.map_or(host_cores, |quota| quota.cores.min(host_cores));
        let memory_allowed_bytes = memory_total_bytes.min(sprawl_io::memory::limit() as u64);
        let process = self.process.sample(cores_max, memory_allowed_bytes, seconds);
        self.details = Some(HostDetails { process, packets, tcp: self.tcp.sample(seconds) });
        let cores = system.cpus().iter().take(CORES_MAX);
        HostSample {
            cpu,
            cpu_cores: cores.map(|core| f64::from(core.usage())).collect(),
            memory_total_bytes,
            memory_used_bytes: cgroup.map_or(system.used_memory(), |memory| memory.used),
            swap_total_bytes: system.total_swap(),
            swap_used_bytes: system.used_swap(),
            disk,
            disk_free_bytes,
            network,
            disks,
            interfaces,
        }
    }

    fn details(&self) -> Option<HostDetails> {
        self.details.clone()
    }
}

/// Returns the percentage of a quota that was used between two readings. A quota above the host's
/// number of cores counts as that number.
fn quota_usage(before: CgroupCpu, now: CgroupCpu, host_cores: usize, seconds: f64) -> f64 {
    let used = now.used.saturating_sub(before.used).as_secs_f64();
    let available = now.cores.min(host_cores.max(1) as f64) * seconds;
    (100.0 * used / available).min(100.0)
}

fn disk_statistics() -> DiskRefreshKind {
    DiskRefreshKind::nothing().with_storage().with_io_usage()
}

/// Reads an interface's dropped packets from Linux's sysfs, because sysinfo does not report them.
fn dropped_packets(interface: &str) -> Option<u64> {
    let read = |direction: &str| {
        let path = format!("/sys/class/net/{interface}/statistics/{direction}_dropped");
        std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()
    };
    Some(read("rx")?.saturating_add(read("tx")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_follows_the_size_limit_and_the_selected_interfaces() {
        let data =
            DataDirectory { path: std::env::temp_dir(), bytes_max: Some(1_000), measure: |_| 999 };
        let sample = MachineSampler::new(data, &["absent0".to_owned()], None).sample(1.0);
        assert!(sample.disk >= 99.9 && sample.disk_free_bytes == 1, "{sample:?}");
        assert!(sample.interfaces.is_empty() && sample.network == 0.0, "{sample:?}");
        assert!(!sample.cpu_cores.is_empty() && sample.memory_used_bytes > 0, "{sample:?}");
    }

    #[test]
    fn cpu_usage_is_relative_to_the_quota() {
        let usage = |cores, millis: u64| {
            let at = |millis| CgroupCpu { cores, used: std::time::Duration::from_millis(millis) };
            quota_usage(at(1_000), at(1_000 + millis), 4, 2.0)
        };
        assert_eq!([usage(0.5, 500), usage(0.5, 1_500), usage(16.0, 2_000)], [50.0, 100.0, 25.0]);
    }
}
