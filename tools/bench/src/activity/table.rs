//! Prints the activity of several measurements as a Markdown table.

use super::Activity;

/// The start of the names of Sprawl's own threads.
const SPRAWL_PREFIX: &str = "sprawl-";
/// The kinds of thread with a smaller share of the CPU time are summed up as `other`.
const SHARE_MIN: f64 = 0.01;

/// Collects rows while another table is being printed.
#[derive(Default)]
pub(crate) struct ActivityTable {
    rows: Vec<String>,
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
