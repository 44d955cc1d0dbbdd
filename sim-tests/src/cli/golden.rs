//! Golden chain hashes of the first seeds, recorded for a release. Every toolchain, build profile
//! and machine must reproduce them on that commit. Later commits need not.

use std::path::Path;

/// The golden file, with one line per run.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden.txt");
/// Number of seeds that have golden hashes, starting at 0.
pub(super) const SEEDS: u64 = 8;

/// Compares the hashes of this build with the golden file.
pub(super) struct GoldenHashes {
    recorded: String,
    lines: Vec<String>,
    mismatches: Vec<String>,
}

impl GoldenHashes {
    /// Reads the golden file.
    pub(super) fn read() -> std::io::Result<Self> {
        Ok(Self {
            recorded: std::fs::read_to_string(FILE)?,
            lines: Vec::new(),
            mismatches: Vec::new(),
        })
    }

    /// Records the hash of a run, and compares it with the golden hash.
    pub(super) fn record(&mut self, world: &str, seed: u64, hash: &str) {
        if seed >= SEEDS {
            return;
        }
        let run = format!("{world} {seed} ");
        let line = format!("{run}{hash}");
        match self.recorded.lines().find(|line| line.starts_with(&run)) {
            Some(recorded) if recorded == line => {}
            recorded => {
                let recorded =
                    recorded.map_or("no recorded hash", |recorded| &recorded[run.len()..]);
                self.mismatches.push(format!("{run}has hash {hash}, expected {recorded}"));
            }
        }
        self.lines.push(line);
    }

    /// Returns a description of each mismatch.
    pub(super) fn mismatches(&self) -> &[String] {
        &self.mismatches
    }

    /// Writes the hashes of this build to the golden file.
    pub(super) fn write(&self) -> std::io::Result<&'static Path> {
        std::fs::write(FILE, self.lines.join("\n") + "\n")?;
        Ok(Path::new(FILE))
    }
}
