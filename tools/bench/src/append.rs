//! The baseline: appends the same bytes to a plain file, with one fdatasync per batch.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::load::DIGITS;
use super::payload::random_text;

/// Measures messages per second, for messages of size `bytes`.
pub(crate) fn rate(
    folder: &Path,
    batch: usize,
    bytes: usize,
    duration: Duration,
) -> anyhow::Result<f64> {
    let path = folder.join(format!("append-{batch}-{bytes}"));
    let mut file = File::create(&path)?;
    let batch_bytes = random_text(0, batch * bytes).into_bytes();
    let started = Instant::now();
    let mut messages = 0;
    while started.elapsed() < duration {
        file.write_all(&batch_bytes)?;
        file.sync_data()?;
        messages += batch;
    }
    let rate = messages as f64 / started.elapsed().as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(rate)
}

/// Measures the time of each append of one message and its sync, in microseconds.
pub(crate) fn latencies(
    folder: &Path,
    bytes: usize,
    duration: Duration,
) -> anyhow::Result<Histogram<u64>> {
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    let message = random_text(0, bytes).into_bytes();
    let mut latencies = Histogram::<u64>::new(DIGITS)?;
    let until = Instant::now() + duration;
    while Instant::now() < until {
        let started = Instant::now();
        file.write_all(&message)?;
        file.as_file().sync_data()?;
        latencies.record(started.elapsed().as_micros() as u64)?;
    }
    Ok(latencies)
}
