//! The recorded search effort for each planted bug: `sim-tests/zoo.txt`.

use std::collections::BTreeMap;
use std::io;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/zoo.txt");
const HEAD: &str = "# bug, median seeds, median runs, maximum runs\n";
/// Factor by which the median number of seeds may exceed the recorded one.
const REGRESSION_FACTOR_MAX: u64 = 3;

/// The statistics of all searches for one bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SearchStats {
    /// Median number of seeds until the bug was caught, including skipped seeds.
    pub(crate) seeds: u64,
    /// Median and maximum number of seeds that were actually run.
    pub(crate) runs: u64,
    pub(crate) runs_max: u64,
}

impl SearchStats {
    /// Whether the bug now takes too many seeds to catch, compared with `before`.
    pub(crate) fn is_worse_than(&self, before: &Self) -> bool {
        self.seeds > REGRESSION_FACTOR_MAX * before.seeds
    }
}

/// The recorded statistics, by bug name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RecordedStats(pub(crate) BTreeMap<String, SearchStats>);

impl RecordedStats {
    pub(crate) fn read() -> io::Result<Self> {
        let malformed =
            || io::Error::other(format!("{FILE}: each line must be a name and three numbers"));
        Self::parse(&std::fs::read_to_string(FILE)?).ok_or_else(malformed)
    }

    pub(crate) fn write(&self) -> io::Result<()> {
        std::fs::write(FILE, self.text())
    }

    fn parse(text: &str) -> Option<Self> {
        let row = |line: &str| {
            let (id, rest) = line.split_once(' ')?;
            let numbers: Option<Vec<u64>> = rest.split(' ').map(|word| word.parse().ok()).collect();
            let [seeds, runs, runs_max] = numbers?.try_into().ok()?;
            Some((id.to_owned(), SearchStats { seeds, runs, runs_max }))
        };
        text.lines().filter(|line| !line.starts_with('#')).map(row).collect::<Option<_>>().map(Self)
    }

    fn text(&self) -> String {
        self.0.iter().fold(HEAD.to_owned(), |text, (id, one)| {
            format!("{text}{id} {} {} {}\n", one.seeds, one.runs, one.runs_max)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: SearchStats = SearchStats { seeds: 4, runs: 2, runs_max: 9 };

    #[test]
    fn stats_round_trip_and_malformed_lines_are_rejected() {
        let record = RecordedStats([("no-sync".to_owned(), KNOWN)].into());
        assert_eq!(RecordedStats::parse(&record.text()), Some(record));
        assert_eq!(RecordedStats::parse("no-sync 4 2"), None);
    }

    #[test]
    fn more_than_three_times_the_seeds_is_a_regression() {
        let worse = [12, 13].map(|seeds| SearchStats { seeds, ..KNOWN }.is_worse_than(&KNOWN));
        assert_eq!(worse, [false, true]);
    }
}
