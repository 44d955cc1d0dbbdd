//! Prints latencies as rows of a Markdown table. Each time is the median over the rounds.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::delivery::Round;

/// The quantiles of the columns p50, p99, p99.9 and max.
const QUANTILES: [f64; 4] = [0.5, 0.99, 0.999, 1.0];

pub(super) fn print_header(first_column: &str) {
    println!(
        "\n| {first_column} | Mean | p50 | p99 | p99.9 | Max | Sent late, mean | Warm-up, s \
         | Rejected |"
    );
    println!("|{}", "---|".repeat(9));
}

pub(super) fn print_row(label: &str, warm_up: Duration, rounds: &[Round]) {
    let delivered: Vec<_> = rounds.iter().map(|round| &round.delivered).collect();
    let sent_late = median_cell(rounds.iter().map(|round| round.sent.mean()));
    let rejected: u64 = rounds.iter().map(|round| round.rejected).sum();
    let warm_up = warm_up.as_secs_f64();
    println!("| {label} | {} | {sent_late} | {warm_up:.0} | {rejected} |", cells(&delivered));
}

/// Prints the table of the append baseline.
pub(super) fn print_baseline(rounds: &[Histogram<u64>]) {
    let rounds: Vec<_> = rounds.iter().collect();
    println!("\n| Baseline | Mean | p50 | p99 | p99.9 | Max |");
    println!("|{}", "---|".repeat(6));
    println!("| append + fdatasync | {} |", cells(&rounds));
}

/// Formats the mean and the quantiles.
fn cells(rounds: &[&Histogram<u64>]) -> String {
    let mut cells = vec![median_cell(rounds.iter().map(|round| round.mean()))];
    for quantile in QUANTILES {
        let values = rounds.iter().map(|round| round.value_at_quantile(quantile) as f64);
        cells.push(median_cell(values));
    }
    cells.join(" | ")
}

/// Formats the median of times in microseconds as milliseconds.
fn median_cell(micros: impl Iterator<Item = f64>) -> String {
    let mut micros: Vec<f64> = micros.collect();
    micros.sort_by(f64::total_cmp);
    format!("{:.2}", micros[micros.len() / 2] / 1e3)
}
