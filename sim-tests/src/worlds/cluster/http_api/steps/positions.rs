//! The start positions of subscriptions, and the targets of seeks.

use serde_json::Value;

use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::model::{Entry, Log, Place};
use crate::worlds::cluster::http_api::times::{HOUR, now, shown_time, time_text};

/// The number of times that are drawn in search of one that divides the messages clearly.
const TRIES: usize = 8;

#[derive(Clone, Copy)]
pub(super) enum Position {
    Latest,
    Earliest,
    Offset(u64),
    Time(u64),
}

impl Position {
    pub(super) fn offset_in(self, log: &Log) -> u64 {
        match self {
            Self::Latest => log.end(),
            Self::Earliest => log.start,
            Self::Offset(offset) => offset.min(log.end()),
            Self::Time(time) => log.first_since(time),
        }
    }

    pub(super) fn is_in_future(self) -> bool {
        matches!(self, Self::Time(time) if time > now())
    }

    pub(super) fn shown(self) -> String {
        match self {
            Self::Latest => "latest".to_owned(),
            Self::Earliest => "earliest".to_owned(),
            Self::Offset(offset) => offset.to_string(),
            Self::Time(time) => shown_time(time),
        }
    }
}

impl Client {
    /// Draws a position for these partitions, and one of its spellings.
    pub(super) fn draw_position(&mut self, places: &[Place]) -> (Position, Value) {
        let position = match (self.rng.range(0, 5), self.choose(places)) {
            _ if self.wants_fault() => Position::Time(now() + HOUR),
            (0, _) => Position::Latest,
            (1 | 2, Some(place)) => Position::Offset(self.draw_offset(place)),
            (3, _) => Position::Time(self.draw_time()),
            _ => Position::Earliest,
        };
        let spelled = match position {
            Position::Time(time) => time_text(&mut self.rng, time).into(),
            Position::Offset(offset) if self.rng.percent(70) => offset.into(),
            _ if self.rng.percent(20) => position.shown().to_uppercase().into(),
            _ => position.shown().into(),
        };
        (position, spelled)
    }

    /// Draws a past time for which the model knows of every message whether it is earlier. It is
    /// often the timestamp of a message, or a millisecond later.
    pub(super) fn draw_time(&mut self) -> u64 {
        let entries = self.model.topics.values().flat_map(|topic| topic.entries());
        let windows = Vec::from_iter(entries.map(|entry: &Entry| entry.stored));
        for _ in 0..TRIES {
            let Some(near) = self.choose(&windows) else { break };
            let time = self.rng.pick(&[near.earliest, near.latest + 1]);
            let is_clear = windows.iter().all(|one| one.latest < time || one.earliest >= time);
            if is_clear && time < self.model.now {
                return time;
            }
        }
        now() - HOUR
    }
}
