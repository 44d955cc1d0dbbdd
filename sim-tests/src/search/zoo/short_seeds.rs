//! Seeds whose short plans catch planted bugs: `sim-tests/zoo-short.txt`.

use std::collections::BTreeMap;
use std::io;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/zoo-short.txt");
const HEAD: &str = "# bug, a seed whose short plan catches it\n";

/// One seed per bug, by bug name. Bugs that no short plan is known to catch are absent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShortSeeds(pub(crate) BTreeMap<String, u64>);

impl ShortSeeds {
    pub(crate) fn read() -> io::Result<Self> {
        let malformed = || io::Error::other(format!("{FILE}: each line must be a name and a seed"));
        Self::parse(&std::fs::read_to_string(FILE)?).ok_or_else(malformed)
    }

    pub(crate) fn write(&self) -> io::Result<()> {
        std::fs::write(FILE, self.text())
    }

    fn parse(text: &str) -> Option<Self> {
        let row = |line: &str| {
            let (id, seed) = line.split_once(' ')?;
            Some((id.to_owned(), seed.parse().ok()?))
        };
        text.lines().filter(|line| !line.starts_with('#')).map(row).collect::<Option<_>>().map(Self)
    }

    fn text(&self) -> String {
        self.0.iter().fold(HEAD.to_owned(), |text, (id, seed)| format!("{text}{id} {seed}\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_round_trip_and_malformed_lines_are_rejected() {
        let seeds = ShortSeeds([("no-sync".to_owned(), 17)].into());
        assert_eq!(ShortSeeds::parse(&seeds.text()), Some(seeds));
        assert_eq!(ShortSeeds::parse("no-sync"), None);
        assert_eq!(ShortSeeds::parse("no-sync 1 2"), None);
    }
}
