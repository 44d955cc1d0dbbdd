//! The random ids of a directory's latest boots, which reveal a rollback (rule C5).
//!
//! Boot numbers alone do not: each start that ends before it reaches a peer raises the number of a
//! stale directory, until it is above the registered one.

use sprawl_core::ids::Boot;
use sprawl_core::zoo::is_planted;

/// The number of boots that a directory remembers.
const BOOTS_MAX: usize = 1_000;
/// The start of the line in the identity file. An older version drops that line.
const PREFIX: &str = "runs = ";

/// The lowest 32 bits of the id of each boot, from the current one backwards.
#[derive(Clone, Debug, Default)]
pub(crate) struct BootHistory(Vec<u32>);

impl BootHistory {
    /// Reads the history from a verified identity file.
    pub(super) fn of(identity_file: &[u8]) -> Self {
        let text = String::from_utf8_lossy(identity_file);
        let line = text.lines().find_map(|line| line.strip_prefix(PREFIX)).unwrap_or_default();
        Self(line.split(' ').map_while(|run| u32::from_str_radix(run, 16).ok()).collect())
    }

    pub(super) fn line(&self) -> String {
        let runs: Vec<String> = self.0.iter().map(|run| format!("{run:08x}")).collect();
        if runs.is_empty() { String::new() } else { format!("{PREFIX}{}\n", runs.join(" ")) }
    }

    pub(super) fn begin(&mut self, run: u64) {
        self.0.insert(0, run as u32);
        self.0.truncate(BOOTS_MAX);
    }

    /// Whether a registered boot certainly ran from another copy of this directory.
    pub(crate) fn contradicts(&self, current: Boot, boot: Boot, run: u64) -> bool {
        let own = current.0.checked_sub(boot.0).and_then(|age| self.0.get(age as usize));
        own.is_some_and(|own| *own != run as u32) && !is_planted("boot-history-ignored")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_remembered_boot_with_another_id_is_a_contradiction() {
        let mut history = BootHistory::of(b"boot = 4\n");
        [50, 60, 70].into_iter().for_each(|run| history.begin(run));
        let history = BootHistory::of(history.line().as_bytes());
        let contradicts = |(boot, run)| history.contradicts(Boot(7), Boot(boot), run);
        assert_eq!([(4, 1), (5, 50), (7, 70), (8, 1)].map(contradicts), [false; 4]);
        assert_eq!([(5, 60), (6, 61)].map(contradicts), [true; 2]);
    }
}
