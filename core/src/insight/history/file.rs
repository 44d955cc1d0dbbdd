//! The format of the history file.
//!
//! - Bytes 0–7: `sprawlh`, and the version as one byte, currently 1
//! - A frame: the latest second, the first second after the last eviction, the rings that count
//!   sampled seconds, and a map from subject to entry
//! - The last 4 bytes: CRC32C of all preceding bytes
//!
//! An entry holds the first second from which it is complete, its peak traffic with that peak's
//! second, and the rings of each metric. Rings are three lists (seconds, minutes, hours) of a step
//! number since 1970 and the sum of that step's samples as an `f32`; steps that sum to zero are
//! omitted.

use std::collections::BTreeMap;

use super::History;
use super::entry::Entry;
use super::ring::Rings;
use crate::checksum::crc32c;
use crate::insight::series::Subject;
use crate::wire;

const MAGIC: &[u8] = b"sprawlh";
/// The version that this build writes, and the only one that it reads.
const VERSION: u8 = 1;

/// The reason why a history file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadHistory {
    /// Another release wrote the file.
    #[error("the file has version {0}; this build reads version {VERSION}")]
    Version(u8),
    /// The file is truncated or corrupt.
    #[error("the file is corrupt: {0}")]
    Corrupt(String),
}

impl History {
    /// Encodes the history as the content of its file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let state = (self.second, self.complete_since, &self.sampled, &self.entries);
        let mut file = wire::encode_state(&state);
        file.splice(..0, MAGIC.iter().copied().chain([VERSION]));
        file.extend(crc32c(&file).to_le_bytes());
        file
    }

    /// Decodes a history file, and evicts the series that exceed `bytes_max`.
    ///
    /// # Errors
    ///
    /// Returns [`BadHistory`] for invalid input; no input causes a panic.
    pub fn decode(file: &[u8], bytes_max: usize) -> Result<Self, BadHistory> {
        let corrupt = |reason: &str| BadHistory::Corrupt(reason.to_owned());
        let (content, checksum) = file.split_last_chunk().ok_or_else(|| corrupt("too short"))?;
        let (&version, frame) = (content.strip_prefix(MAGIC).and_then(<[u8]>::split_first))
            .ok_or_else(|| corrupt("wrong header"))?;
        if version != VERSION {
            return Err(BadHistory::Version(version));
        }
        if crc32c(content) != u32::from_le_bytes(*checksum) {
            return Err(corrupt("wrong checksum"));
        }
        let (second, complete_since, sampled, entries): (_, _, Rings, BTreeMap<Subject, Entry>) =
            wire::decode_state(frame).map_err(|error| corrupt(&error.to_string()))?;
        let mut series = entries.values().flat_map(|entry| &entry.series);
        if !sampled.is_valid(second) || !series.all(|(_, rings)| rings.is_valid(second)) {
            return Err(corrupt("a series has invalid points"));
        }
        let mut history = Self { second, complete_since, sampled, entries, ..Self::new(bytes_max) };
        history.expire();
        history.evict();
        Ok(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::insight::series::{Metric, Point, Resolution, SeriesKey};
    use crate::time::WallTime;

    /// A version 1 file: topic `t` had 2 messages per second in second 61.
    const FIXTURE: &[u8] = include_bytes!("version-1.bin");

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let subject = Subject::Topic("t".parse().expect("a valid name"));
        let mut history = History::new(1 << 20);
        assert!(history.advance(WallTime(61_000)));
        history.record(&subject, &[(Metric::MessageRate, 2.0)]);
        assert_eq!(history.encode(), FIXTURE);
        let decoded = History::decode(FIXTURE, 1 << 20).expect("a valid file");
        let key = SeriesKey { subject, metric: Metric::MessageRate };
        let expected = Point { time: WallTime(60_000), value: 2.0 };
        assert_eq!(decoded.points(&key, Resolution::Minute, WallTime(0)), [expected]);
        assert_eq!(History::decode(FIXTURE, 0).map(|history| history.bytes()), Ok(0));
    }

    #[test]
    fn damaged_and_newer_files_are_rejected() {
        for at in 0..FIXTURE.len() {
            let mut flipped = FIXTURE.to_vec();
            flipped[at] ^= 0x10;
            assert!(History::decode(&flipped, 1 << 20).is_err(), "byte {at} is flipped");
            assert!(History::decode(&FIXTURE[..at], 1 << 20).is_err(), "truncated at {at}");
        }
        let newer = History::decode(b"sprawlh\x02 any content", 1 << 20);
        assert_eq!(newer.err(), Some(BadHistory::Version(2)));
    }
}
