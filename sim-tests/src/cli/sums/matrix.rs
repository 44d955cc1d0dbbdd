//! The coverage matrix of fault classes and protocol phases, as a report and as a check.

use crate::coverage::{Phase, Reached, excuse};

/// Maximum number of missing pairs named in the summary line.
const NAMED_MAX: usize = 5;

/// The coverage matrix of one world.
pub(super) struct Matrix {
    classes: Vec<&'static str>,
    phases: &'static [Phase],
    reached: Reached,
}

impl Matrix {
    pub(super) fn new(classes: Vec<&'static str>, phases: &'static [Phase]) -> Self {
        Self { classes, phases, reached: Reached::default() }
    }

    pub(super) fn add(&mut self, reached: &Reached) {
        self.reached.add(reached);
    }

    /// Prints the summary line. With `require_full`, also prints the matrix and the missing pairs,
    /// and returns their number; otherwise returns 0.
    pub(super) fn measure(&self, is_whole: bool) -> usize {
        let missing = self.missing();
        if is_whole {
            self.print();
            for (class, phase) in &missing {
                println!("not covered: {class} in {}", phase.name());
            }
        }
        println!("{}", self.line());
        if is_whole { missing.len() } else { 0 }
    }

    /// Returns the pairs that were never hit.
    fn unmet(&self) -> impl Iterator<Item = (&'static str, Phase)> {
        let all = self
            .classes
            .iter()
            .flat_map(|class| self.phases.iter().map(move |phase| (*class, *phase)));
        all.filter(|&(class, phase)| self.reached.met(class, phase) == 0)
    }

    /// Returns the uncovered pairs that have no exemption.
    fn missing(&self) -> Vec<(&'static str, Phase)> {
        self.unmet().filter(|&(class, phase)| excuse(class, phase).is_none()).collect()
    }

    /// Formats the summary line, which names the missing pairs if there are few.
    fn line(&self) -> String {
        let all = self.classes.len() * self.phases.len();
        let missing = self.missing();
        let met = all - self.unmet().count();
        let (excused, count) = (all - met - missing.len(), missing.len());
        let named = missing.iter().map(|(class, phase)| format!("{class} in {}", phase.name()));
        let named = match count {
            1..=NAMED_MAX => format!(": {}", named.collect::<Vec<_>>().join(", ")),
            _ => String::new(),
        };
        format!(
            "fault and phase pairs covered: {met} of {all}; exempt {excused}, missing {count}{named}"
        )
    }

    /// Prints the hit counts, with a row per fault class and a column per phase.
    fn print(&self) {
        let columns: Vec<_> = self.phases.iter().map(|phase| phase.name()).collect();
        println!("\n| | {} |", columns.join(" | "));
        println!("|---|{}", "---|".repeat(columns.len()));
        for class in &self.classes {
            let cell = |phase: &Phase| match self.reached.met(class, *phase) {
                0 if excuse(class, *phase).is_some() => "–".to_owned(),
                0 => "**0**".to_owned(),
                count => count.to_string(),
            };
            let cells: Vec<_> = self.phases.iter().map(cell).collect();
            println!("| {class} | {} |", cells.join(" | "));
        }
        let shown = |phase: &Phase| self.reached.phases[*phase as usize].to_string();
        let shown: Vec<_> = self.phases.iter().map(shown).collect();
        println!("| *phase count* | {} |\n", shown.join(" | "));
    }
}
