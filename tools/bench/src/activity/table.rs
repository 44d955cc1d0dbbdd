//! Prints the activity of several measurements as Markdown tables.

use std::collections::BTreeSet;

use super::Activity;
use super::counters::{Count, Counts};

/// The start of the names of Sprawl's own threads.
const SPRAWL_PREFIX: &str = "sprawl-";
/// The kinds of thread with a smaller share of the CPU time are summed up as `other`.
const SHARE_MIN: f64 = 0.01;

/// Collects rows while another table is being printed.
#[derive(Default)]
pub(crate) struct ActivityTable {
    rows: Vec<String>,
    /// The rows of the second table, which is printed only if counting is on.
    counter_rows: Vec<String>,
    /// The causes of the dashes in those rows.
    causes: BTreeSet<String>,
}

impl ActivityTable {
    pub(crate) fn add(&mut self, label: &str, activity: &Activity) {
        let counts = [
            activity.voluntary_switches,
            activity.involuntary_switches,
            activity.read_calls,
            activity.write_calls,
        ];
        let cells = counts.map(|count| three_digits(count as f64 / activity.messages as f64));
        self.rows.push(format!("| {label} | {} | {} |", cells.join(" | "), shares(activity)));
        if let Some(counts) = &activity.counts {
            self.add_counts(label, activity, counts);
        }
    }

    pub(crate) fn print(&self) {
        if self.rows.is_empty() {
            return;
        }
        println!(
            "\n| Per message | Voluntary switches | Involuntary | Read calls | Write calls \
             | CPU time by thread, % |"
        );
        println!("|{}", "---|".repeat(6));
        for row in &self.rows {
            println!("{row}");
        }
        println!("\nThe calls omit `recv` and `send`, which Sprawl uses for most socket I/O.");
        self.print_counts();
    }

    fn add_counts(&mut self, label: &str, activity: &Activity, counts: &Counts) {
        let switches = activity.voluntary_switches + activity.involuntary_switches;
        let cells = [
            self.cell("instructions", &counts.instructions),
            self.cell("system calls", &counts.system_calls),
            three_digits(switches as f64 / activity.messages as f64),
            self.cell("allocations", &counts.allocations),
        ];
        self.counter_rows.push(format!("| {label} | {} |", cells.join(" | ")));
    }

    /// Formats a count. A missing one is a dash, and its cause is kept for below the table.
    fn cell(&mut self, name: &str, count: &Count) -> String {
        match count {
            Ok(number) => three_digits(*number),
            Err(cause) => {
                self.causes.insert(format!("No count of {name}: {cause}"));
                "–".to_owned()
            }
        }
    }

    fn print_counts(&self) {
        if self.counter_rows.is_empty() {
            return;
        }
        println!("\n| Per message | Instructions | System calls | Thread switches | Allocations |");
        println!("|{}", "---|".repeat(5));
        for row in &self.counter_rows {
            println!("{row}");
        }
        println!("\nAllocations are from a separate, slower run, which feeds no other figure.");
        for cause in &self.causes {
            println!("{cause}");
        }
    }
}

/// Lists each kind of thread's share of the CPU time, largest first, if the servers are Sprawl's.
fn shares(activity: &Activity) -> String {
    let is_sprawl = activity.seconds_by_kind.keys().any(|kind| kind.starts_with(SPRAWL_PREFIX));
    if !is_sprawl || activity.cpu_seconds <= 0.0 {
        return "–".to_owned();
    }
    let mut shares = Vec::new();
    let mut other = 0.0;
    let mut ended = 1.0;
    for (kind, seconds) in &activity.seconds_by_kind {
        let share = seconds / activity.cpu_seconds;
        ended -= share;
        if share < SHARE_MIN {
            other += share;
        } else {
            shares.push((kind.strip_prefix(SPRAWL_PREFIX).unwrap_or(kind), share));
        }
    }
    shares.sort_by(|(_, left), (_, right)| right.total_cmp(left));
    for (kind, share) in [("other", other), ("ended threads", ended)] {
        if share >= SHARE_MIN {
            shares.push((kind, share));
        }
    }
    let cells = shares.iter().map(|(kind, share)| format!("{kind} {:.0}", share * 100.0));
    cells.collect::<Vec<_>>().join(", ")
}

/// Formats at least three significant digits, because a large batch makes the counts tiny.
fn three_digits(number: f64) -> String {
    if number == 0.0 {
        return "0".to_owned();
    }
    let decimals = (2.0 - number.log10().floor()).max(0.0) as usize;
    format!("{number:.decimals$}")
}
