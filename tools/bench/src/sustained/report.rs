//! Meters the servers during a measurement, and prints the results as rows of a Markdown table.

use crate::activity::{Activity, ActivityMeter};
use crate::connection::take_retries;
use crate::load::{LoadResult, PAYLOAD_BYTES};
use crate::usage;

/// The counters of the servers at the start of a measurement. Each server holds one replica.
pub(super) struct Meter {
    pids: Vec<u32>,
    activity: ActivityMeter,
    written_bytes: f64,
}

/// The results of one measurement.
pub(super) struct Measurement {
    pub(super) load: LoadResult,
    pub(super) activity: Activity,
    /// Bytes written per payload byte and replica.
    pub(super) write_amplification: f64,
    /// The highest peak RSS of any server since its start, in bytes.
    peak_resident: u64,
    /// The number of requests that were rejected and retried.
    rejected: u64,
}

impl Meter {
    pub(super) fn start(pids: &[u32]) -> anyhow::Result<Self> {
        // Rejections during the setup do not count.
        take_retries();
        Ok(Self {
            pids: pids.to_vec(),
            activity: ActivityMeter::start(pids)?,
            written_bytes: sum(pids, usage::written_bytes)?,
        })
    }

    pub(super) fn finish(self, load: LoadResult) -> anyhow::Result<Measurement> {
        let activity = self.activity.finish(load.messages)?;
        let written_bytes = sum(&self.pids, usage::written_bytes)? - self.written_bytes;
        let mut peak_resident = 0;
        for pid in &self.pids {
            peak_resident = usage::peak_resident(*pid)?.max(peak_resident);
        }
        let messages = load.messages as f64;
        let payload_bytes = messages * (PAYLOAD_BYTES * self.pids.len()) as f64;
        Ok(Measurement {
            load,
            activity,
            write_amplification: written_bytes / payload_bytes,
            peak_resident,
            rejected: take_retries(),
        })
    }
}

impl Measurement {
    /// Prints a row, which ends with the ratio of the rate to each baseline.
    pub(super) fn print(&self, label: &str, baselines: &[Option<f64>]) {
        let rate = self.load.rate();
        let millis = |share: f64| self.load.latencies.value_at_quantile(share) as f64 / 1e3;
        println!(
            "| {label} | {rate:.0} | {:.2} | {:.2} | {:.1} | {:.2} | {} | {} |{}",
            millis(0.5),
            millis(0.99),
            self.activity.cpu_micros(),
            self.write_amplification,
            self.peak_resident / 1_000_000,
            self.rejected,
            ratios(rate, baselines),
        );
    }
}

/// Prints the head of a table with one ratio column per baseline.
pub(super) fn print_header(first_column: &str, baselines: &[&str]) {
    let ratios: Vec<String> = baselines.iter().map(|name| format!(" vs {name} |")).collect();
    println!(
        "| {first_column} | msg/s | p50, ms | p99, ms | CPU, µs per message | bytes written per \
         byte | peak RSS, MB | rejected |{}",
        ratios.concat()
    );
    println!("|{}", "---|".repeat(8 + baselines.len()));
}

/// Prints a row for a baseline that has only a rate.
pub(super) fn print_rate(label: &str, rate: f64, baselines: &[Option<f64>]) {
    println!("| {label} | {rate:.0} |{}{}", " – |".repeat(6), ratios(rate, baselines));
}

fn ratios(rate: f64, baselines: &[Option<f64>]) -> String {
    let cell = |baseline: &Option<f64>| match baseline {
        Some(baseline) => format!(" {:.2} |", rate / baseline),
        None => " – |".to_owned(),
    };
    baselines.iter().map(cell).collect()
}

fn sum(pids: &[u32], counter: fn(u32) -> anyhow::Result<f64>) -> anyhow::Result<f64> {
    pids.iter().copied().map(counter).sum()
}
