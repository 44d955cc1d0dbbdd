//! The coverage matrix of fault classes and protocol phases, as a report and as a check.

use crate::coverage::{CoverageCounts, Phase, exemption};

/// Maximum number of missing (fault class, phase) pairs named in the summary line.
const NAMED_MAX: usize = 5;

/// The coverage matrix of one world.
pub(super) struct CoverageMatrix {
    classes: Vec<&'static str>,
    phases: &'static [Phase],
    counts: CoverageCounts,
}

impl CoverageMatrix {
    pub(super) fn new(classes: Vec<&'static str>, phases: &'static [Phase]) -> Self {
        Self { classes, phases, counts: CoverageCounts::default() }
    }

    pub(super) fn add(&mut self, counts: &CoverageCounts) {
        self.counts.add(counts);
    }

    /// Prints the summary line. With `require_full`, also prints the matrix and the missing (fault
    /// class, phase) pairs, and returns how many are missing; otherwise returns 0.
    pub(super) fn report(&self, require_full: bool) -> usize {
        let missing = self.missing();
        if require_full {
            self.print();
            for (class, phase) in &missing {
                println!("not covered: {class} in {}", phase.name());
            }
        }
        println!("{}", self.summary_line());
        if require_full { missing.len() } else { 0 }
    }

    /// Returns each fault class and protocol phase that never coincided.
    fn uncovered(&self) -> impl Iterator<Item = (&'static str, Phase)> {
        let all = self
            .classes
            .iter()
            .flat_map(|class| self.phases.iter().map(move |phase| (*class, *phase)));
        all.filter(|&(class, phase)| self.counts.hits(class, phase) == 0)
    }

    /// Returns the uncovered (fault class, phase) pairs that have no exemption.
    fn missing(&self) -> Vec<(&'static str, Phase)> {
        self.uncovered().filter(|&(class, phase)| exemption(class, phase).is_none()).collect()
    }

    /// Formats the summary line, which names the missing pairs if there are few.
    fn summary_line(&self) -> String {
        let all = self.classes.len() * self.phases.len();
        let missing = self.missing();
        let covered = all - self.uncovered().count();
        let exempt = all - covered - missing.len();
        let count = missing.len();
        let named = missing.iter().map(|(class, phase)| format!("{class} in {}", phase.name()));
        let named = match count {
            1..=NAMED_MAX => format!(": {}", named.collect::<Vec<_>>().join(", ")),
            _ => String::new(),
        };
        format!(
            "fault and phase pairs covered: {covered} of {all}; exempt {exempt}, not reached by \
             these seeds {count}{named}"
        )
    }

    /// Prints the hit counts, with a row per fault class and a column per phase.
    fn print(&self) {
        let columns: Vec<_> = self.phases.iter().map(|phase| phase.name()).collect();
        println!("\n| | {} |", columns.join(" | "));
        println!("|---|{}", "---|".repeat(columns.len()));
        for class in &self.classes {
            let cell = |phase: &Phase| match self.counts.hits(class, *phase) {
                0 if exemption(class, *phase).is_some() => "–".to_owned(),
                0 => "**0**".to_owned(),
                count => count.to_string(),
            };
            let cells: Vec<_> = self.phases.iter().map(cell).collect();
            println!("| {class} | {} |", cells.join(" | "));
        }
        let totals = |phase: &Phase| self.counts.phases[*phase as usize].to_string();
        let totals: Vec<_> = self.phases.iter().map(totals).collect();
        println!("| *phase count* | {} |\n", totals.join(" | "));
    }
}
