//! Copies of a history, which other nodes keep so that it outlasts a failure of its own node.

use super::entry::Entry;
use super::ring::{NODE_STEPS_MAX, STEPS_MAX, step_of};
use super::{CLOCK_STEP_SECONDS_MAX, History};
use crate::insight::series::Resolution;
use crate::time::WallTime;

impl History {
    /// Returns the steps that have changed from `since` on, of the subjects that fit `bytes_max`.
    #[must_use]
    pub fn excerpt(&self, since: WallTime, bytes_max: usize) -> Self {
        let first = u32::try_from(since.0 / 1_000).unwrap_or(u32::MAX);
        // The finest steps that reach back to `since` tell which series have been idle.
        let has_seconds = self.second.saturating_sub(first) < STEPS_MAX[0];
        let finest = if has_seconds { Resolution::Second } else { Resolution::Hour };
        let mut excerpt = Self {
            second: self.second,
            sampled: self.sampled.excerpt(first),
            complete_since: self.complete_since,
            ..Self::new(bytes_max)
        };
        for (subject, entry) in &self.entries {
            let mut series = Vec::new();
            for (metric, rings) in &entry.series {
                if rings.since(finest, step_of(first, finest)).next().is_some() {
                    series.push((*metric, rings.excerpt(first)));
                }
            }
            if !series.is_empty() {
                let part = Entry { series, ..*entry };
                excerpt.bytes += part.bytes();
                excerpt.entries.insert(subject.clone(), part);
                excerpt.evict();
            }
        }
        excerpt
    }

    /// Updates a copy with the original's excerpt since [`latest`](Self::latest).
    pub fn follow(&mut self, excerpt: &Self) {
        if self.second.saturating_sub(excerpt.second) > CLOCK_STEP_SECONDS_MAX {
            // The original's clock was set back. The next excerpt is a whole one.
            *self = Self::new(self.bytes_max);
            return;
        }
        self.second = self.second.max(excerpt.second);
        self.merge(excerpt);
        for (subject, part) in &excerpt.entries {
            if let Some(entry) = self.entries.get_mut(subject) {
                entry.complete_since = entry.complete_since.max(part.complete_since);
            }
        }
        self.complete_since = self.complete_since.max(excerpt.complete_since);
    }

    /// Adds the samples that only another version of this history has, such as those that a crash
    /// lost. Ignores a version that lies in the future.
    pub fn merge(&mut self, other: &Self) {
        if other.second > self.second {
            return;
        }
        self.sampled.merge(&other.sampled);
        self.sampled.expire(self.second, NODE_STEPS_MAX);
        for (subject, part) in &other.entries {
            if let Some(entry) = self.entries.get_mut(subject) {
                entry.merge(part);
            } else {
                let complete_since = part.complete_since.max(self.complete_since);
                self.entries.insert(subject.clone(), Entry { complete_since, ..part.clone() });
            }
        }
        self.expire();
        self.evict();
    }
}
