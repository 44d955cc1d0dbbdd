//! The node's own use, its client and internal writes, and the packets and sockets of its host.

use sprawl_server_service::host::{PacketSample, ProcessSample};
use sprawl_server_service::monitor::NodeUsage;

use super::writer::{Counter, Gauge, MetricWriter};

impl MetricWriter {
    pub(super) fn usage(&mut self, usage: &NodeUsage) {
        let origins = [("client", usage.client), ("internal", usage.internal)];
        let help = "Messages committed as leader, to clients' topics or to system topics";
        let samples = origins.into_iter().map(|(origin, one)| (origin, Counter(one.messages)));
        self.family(("sprawl_appended_messages", help), "origin", samples);
        let help = "Payload bytes committed as leader, to clients' topics or to system topics";
        let samples = origins.into_iter().map(|(origin, one)| (origin, Counter(one.bytes)));
        self.family(("sprawl_appended_bytes", help), "origin", samples);
        let Some(details) = &usage.details else { return };
        self.process(&details.process);
        self.packets(&details.packets);
        if let Some(tcp) = &details.tcp {
            let states = tcp.states.iter().map(|(state, count)| (state, Gauge(*count)));
            self.family(("sprawl_host_tcp_sockets", "TCP sockets, by state"), "state", states);
            self.counter("sprawl_host_tcp_retransmits", "Retransmitted segments", tcp.retransmits);
        }
    }

    fn process(&mut self, process: &ProcessSample) {
        let help = "CPU time of this process";
        self.put("sprawl_process_cpu_seconds", help, Counter(process.cpu_seconds));
        let help = "The least of the CPU affinity, the cgroup quota and --cpu-allowance";
        self.float_gauge("sprawl_process_cpu_allowed_cores", help, process.cpu_allowed_cores);
        let help = "Resident memory of this process, without the pages of files";
        self.gauge("sprawl_process_anonymous_bytes", help, process.memory_used_bytes);
    }

    fn packets(&mut self, interfaces: &[PacketSample]) {
        let mut add = |name, help, count: fn(&PacketSample) -> Option<u64>| {
            let all = interfaces.iter();
            let samples = all.filter_map(|one| Some((&one.interface, Counter(count(one)?))));
            self.family((name, help), "interface", samples);
        };
        add("sprawl_host_received_packets", "Packets received", |one| Some(one.received));
        add("sprawl_host_sent_packets", "Packets sent", |one| Some(one.sent));
        add("sprawl_host_packet_errors", "Receive and send errors", |one| Some(one.errors));
        add("sprawl_host_dropped_packets", "Packets dropped", |one| one.drops);
    }
}
