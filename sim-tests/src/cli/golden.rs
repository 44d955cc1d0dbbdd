//! Golden chain hashes of the first seeds. Every toolchain, build profile and machine must
//! reproduce them.

use std::path::Path;

/// The golden file, with one line per run.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden.txt");
/// Number of seeds that have golden hashes, starting at 0.
pub(super) const SEEDS: u64 = 8;

/// Compares the hashes of this build with the golden file.
pub(super) struct Golden {
    kept: String,
    lines: Vec<String>,
    different: Vec<String>,
}

impl Golden {
    /// Reads the golden file.
    pub(super) fn read() -> std::io::Result<Self> {
        Ok(Self { kept: std::fs::read_to_string(FILE)?, lines: Vec::new(), different: Vec::new() })
    }

    /// Records the hash of a run, and compares it with the golden hash.
    pub(super) fn ran(&mut self, world: &str, seed: u64, hash: &str) {
        if seed >= SEEDS {
            return;
        }
        let run = format!("{world} {seed} ");
        let line = format!("{run}{hash}");
        match self.kept.lines().find(|line| line.starts_with(&run)) {
            Some(kept) if kept == line => {}
            kept => {
                let kept = kept.map_or("no recorded hash", |kept| &kept[run.len()..]);
                self.different.push(format!("{run}has hash {hash}, expected {kept}"));
            }
        }
        self.lines.push(line);
    }

    /// Returns a description of each mismatch.
    pub(super) fn different(&self) -> &[String] {
        &self.different
    }

    /// Writes the hashes of this build to the golden file.
    pub(super) fn keep(&self) -> std::io::Result<&'static Path> {
        std::fs::write(FILE, self.lines.join("\n") + "\n")?;
        Ok(Path::new(FILE))
    }
}
