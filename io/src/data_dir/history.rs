//! The line of the identity file that stores the directory's [`BootHistory`].

use sprawl_core::cluster::boot_history::BootHistory;

/// The start of the line.
const PREFIX: &str = "runs = ";

/// Reads the history from a verified identity file.
pub(super) fn parse(identity_file: &[u8]) -> BootHistory {
    let text = String::from_utf8_lossy(identity_file);
    let line = text.lines().find_map(|line| line.strip_prefix(PREFIX)).unwrap_or_default();
    BootHistory::new(line.split(' ').map_while(|run| u32::from_str_radix(run, 16).ok()).collect())
}

pub(super) fn line(history: &BootHistory) -> String {
    let runs: Vec<String> = history.runs().iter().map(|run| format!("{run:08x}")).collect();
    if runs.is_empty() { String::new() } else { format!("{PREFIX}{}\n", runs.join(" ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_read_back_and_may_be_missing() {
        assert_eq!(parse(b"boot = 4\n"), BootHistory::default());
        let history = BootHistory::new(vec![70, 60, u32::MAX]);
        assert_eq!(parse(line(&history).as_bytes()), history);
    }
}
