//! The seeds that last caught each planted bug. They only save time: any change of behaviour can
//! make them stale, and a search then replaces them. So they live in `target`, not in the history.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/sim/planted-bug-seeds.txt");

/// A run that caught a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CachedSeed {
    pub(crate) seed: u64,
    /// Whether it was the seed's short plan, rather than its full plan.
    pub(crate) short: bool,
}

/// One run per bug, by the bug's name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SeedCache(pub(crate) BTreeMap<String, CachedSeed>);

impl SeedCache {
    /// Reads the cache. A missing file or a malformed line is a miss.
    pub(crate) fn read() -> Self {
        Self::parse(&std::fs::read_to_string(FILE).unwrap_or_default())
    }

    /// Adds one run to the file, so that an interrupted search keeps what it has found.
    pub(crate) fn store(name: &str, run: CachedSeed) -> io::Result<()> {
        let mut cache = Self::read();
        cache.0.insert(name.to_owned(), run);
        if let Some(folder) = Path::new(FILE).parent() {
            std::fs::create_dir_all(folder)?;
        }
        std::fs::write(FILE, cache.text())
    }

    fn parse(text: &str) -> Self {
        let row = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let [name, length @ ("short" | "full"), seed] = words[..] else { return None };
            let run = CachedSeed { seed: seed.parse().ok()?, short: length == "short" };
            Some((name.to_owned(), run))
        };
        Self(text.lines().filter_map(row).collect())
    }

    fn text(&self) -> String {
        let row =
            |(name, run): (&String, &CachedSeed)| format!("{name} {} {}\n", run.length(), run.seed);
        self.0.iter().map(row).collect()
    }
}

impl CachedSeed {
    /// Returns `short` or `full`.
    pub(crate) fn length(self) -> &'static str {
        if self.short { "short" } else { "full" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_round_trip_and_malformed_lines_are_misses() {
        let short = ("no-sync".to_owned(), CachedSeed { seed: 17, short: true });
        let full = ("set-below-min".to_owned(), CachedSeed { seed: 3, short: false });
        let cache = SeedCache([short, full].into());
        let text = format!("a short\n{}b long 1\nc full x\n", cache.text());
        assert_eq!(SeedCache::parse(&text), cache);
    }
}
