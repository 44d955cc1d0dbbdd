//! The positional form of a [`JobReply`], which feature level 10 sends.

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::tasks::jobs::{InputProgress, JobProgress, JobReply, JobReport, Staleness};

/// The text by which level 10 sends each cause. It must never be reworded.
const PHRASES: [(Staleness, &str); 5] = [
    (Staleness::Failed, "has failed"),
    (Staleness::Rebuilding, "was replaced, and is rebuilding its state"),
    (Staleness::DiskFull, "waits for disk space"),
    (Staleness::AwaitsTable, "waits for the table that it joins"),
    (Staleness::Incomplete, "has left out rows that exceed a limit"),
];

/// The order of the variants and of their fields is the format.
#[derive(Serialize, Deserialize)]
enum Positional {
    Status(JobProgress),
    /// A page, and whether more rows follow it. Only release 0.3.0 sends this.
    Rows(Vec<(Vec<u8>, Bytes)>, bool, Vec<InputProgress>),
    Invalid,
    Report(JobReport),
    Waiting(JobProgress, String),
    Page(Vec<(Vec<u8>, Bytes)>, Option<Vec<u8>>, Vec<InputProgress>, Option<String>),
}

impl Serialize for JobReply {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            // This is the derived function, not the method of the trait.
            return JobReply::serialize(self, to);
        }
        let positional = match self.clone() {
            Self::Status { progress, waiting_for: None, .. } => Positional::Status(progress),
            Self::Status { progress, waiting_for: Some(cause), .. } => {
                Positional::Waiting(progress, cause)
            }
            Self::Page { rows, next, inputs, stale } => {
                let found = PHRASES.iter().find(|(cause, _)| Some(*cause) == stale);
                Positional::Page(rows, next, inputs, found.map(|&(_, phrase)| phrase.to_owned()))
            }
            Self::Report(report) => Positional::Report(report),
            Self::Invalid => Positional::Invalid,
        };
        positional.serialize(to)
    }
}

impl<'de> Deserialize<'de> for JobReply {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            return JobReply::deserialize(from);
        }
        Ok(match Positional::deserialize(from)? {
            Positional::Status(progress) => {
                Self::Status { progress, waiting_for: None, is_stalled: false }
            }
            Positional::Waiting(progress, cause) => {
                Self::Status { progress, waiting_for: Some(cause), is_stalled: false }
            }
            Positional::Rows(rows, has_more, inputs) => {
                // Appending a zero byte gives the smallest key after the last one.
                let last = rows.last().filter(|_| has_more);
                let next = last.map(|(key, _)| [&key[..], &[0]].concat());
                Self::Page { rows, next, inputs, stale: None }
            }
            Positional::Page(rows, next, inputs, sent) => {
                let found = PHRASES.iter().find(|(_, phrase)| Some(*phrase) == sent.as_deref());
                if sent.is_some() && found.is_none() {
                    return Err(D::Error::custom("unknown cause of staleness"));
                }
                Self::Page { rows, next, inputs, stale: found.map(|(cause, _)| *cause) }
            }
            Positional::Report(report) => Self::Report(report),
            Positional::Invalid => Self::Invalid,
        })
    }
}
