//! Reads TCP socket states and retransmissions from Linux's procfs.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};

use super::details::TcpSample;

/// The states in the order of the kernel's numbers, which start at 1.
const STATES: [&str; 11] = [
    "established",
    "syn_sent",
    "syn_recv",
    "fin_wait1",
    "fin_wait2",
    "time_wait",
    "close",
    "close_wait",
    "last_ack",
    "listen",
    "closing",
];
/// The least number of samples that share one count, for which the kernel lists every socket.
const SAMPLES_PER_COUNT_MIN: u64 = 10;
/// With many sockets, counts are spaced so that this many are read per sample on average.
const SOCKETS_PER_SAMPLE: u64 = 1_000;

/// Measures the TCP sockets of this process's network namespace.
#[derive(Default)]
pub(super) struct TcpMeter {
    counts: [u64; STATES.len()],
    samples_until_count: u64,
    retransmits: Option<u64>,
}

impl TcpMeter {
    pub(super) fn sample(&mut self, seconds: f64) -> Option<TcpSample> {
        let retransmits = retransmits(&fs::read_to_string("/proc/self/net/snmp").ok()?)?;
        let before = self.retransmits.replace(retransmits).unwrap_or(retransmits);
        if self.samples_until_count == 0 {
            self.counts.fill(0);
            let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(File::open);
            tables.into_iter().flatten().for_each(|table| self.count(BufReader::new(table)));
            let sockets: u64 = self.counts.iter().sum();
            self.samples_until_count = SAMPLES_PER_COUNT_MIN.max(sockets / SOCKETS_PER_SAMPLE);
        }
        self.samples_until_count -= 1;
        Some(TcpSample {
            states: STATES.into_iter().map(str::to_owned).zip(self.counts).collect(),
            retransmit_rate: retransmits.saturating_sub(before) as f64 / seconds,
            retransmits,
        })
    }

    fn count(&mut self, table: impl BufRead) {
        let state = |line: String| {
            usize::from_str_radix(line.split_whitespace().nth(3)?, 16).ok()?.checked_sub(1)
        };
        for index in table.lines().map_while(Result::ok).filter_map(state) {
            if let Some(count) = self.counts.get_mut(index) {
                *count += 1;
            }
        }
    }
}

/// Each protocol has a line of names, and then a line of values.
fn retransmits(snmp: &str) -> Option<u64> {
    let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:"));
    let column = lines.next()?.split_whitespace().position(|name| name == "RetransSegs")?;
    lines.next()?.split_whitespace().nth(column)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_counted_by_state() {
        let table = "sl local rem st\n 0: a b 0A x\n 1: a b 01 x\n 2: a b 01 x\n 3: a b FF x\n 4:";
        let mut meter = TcpMeter::default();
        meter.count(table.as_bytes());
        let counted = STATES.into_iter().zip(meter.counts).filter(|(_, count)| *count > 0);
        assert_eq!(counted.collect::<Vec<_>>(), [("established", 2), ("listen", 1)]);
    }

    #[test]
    fn retransmissions_are_found_by_their_column() {
        let snmp = "Ip: A\nIp: 1\nTcp: MaxConn RetransSegs InErrs\nTcp: -1 42 7\n";
        assert_eq!([snmp, "Tcp: RetransSegs\n"].map(retransmits), [Some(42), None]);
    }
}
