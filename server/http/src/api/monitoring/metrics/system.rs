//! Host metrics: CPU, memory and disk space.

use sprawl_server_service::host::Reading;

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn system(&mut self, host: &Reading) {
        self.float_gauge(
            "sprawl_host_cpu_percent",
            "Usage of all CPUs, in percent",
            host.cpu_percent,
        );
        self.gauge(
            "sprawl_host_memory_used_bytes",
            "Used memory of the host or cgroup",
            host.memory_used_bytes,
        );
        self.gauge(
            "sprawl_host_memory_total_bytes",
            "Total memory of the host or cgroup",
            host.memory_total_bytes,
        );
        let resident = host.process_resident_bytes;
        self.gauge("sprawl_process_resident_bytes", "Resident memory of this process", resident);
        self.gauge("sprawl_data_bytes", "Disk space used by the data directory", host.data_bytes);
        if let Some(limit) = host.data_bytes_max {
            self.gauge("sprawl_data_limit_bytes", "The value of --disk-max-size", limit);
        }
        self.gauge(
            "sprawl_disk_total_bytes",
            "Size of the data directory's file system, without the space reserved for root",
            host.disk_total_bytes,
        );
        let free = host.disk_available_bytes;
        self.gauge(
            "sprawl_disk_available_bytes",
            "Free space on the data directory's file system",
            free,
        );
    }
}
