//! The `from` of a subscription: its forms, and the check that it does not lie in the future.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::cluster::topic::Durability;
use sprawl_core::ids::Offset;
use sprawl_core::machine::WallTime;

use super::delivery_settings::impossible;
use super::{Face, cluster};
use crate::duration;
use crate::problem::{Kind, Problem};

/// A time this far ahead of cluster time is waited for: a client's "now" comes from its own clock.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
/// The number of times that an end offset is read while it is uncertain.
const END_READS_MAX: u32 = 5;
/// The pause between these reads.
const END_READ_PAUSE: Duration = Duration::from_millis(100);
/// Unix time is the usual cause of an offset beyond the end.
const TIME_HINT: &str = "a time is written as RFC 3339, such as \"2026-01-01T00:00:00Z\"";

/// The value of `from` as text; empty for a JSON type that it cannot have.
pub(super) struct StartText(String);

impl<'de> Deserialize<'de> for StartText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(StartVisitor).map(Self)
    }
}

struct StartVisitor;

impl<'de> Visitor<'de> for StartVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text or a number")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<String, E> {
        Ok(String::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<String, A::Error> {
        IgnoredAny.visit_seq(list).map(|_| String::new())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<String, A::Error> {
        IgnoredAny.visit_map(map).map(|_| String::new())
    }
}

impl StartText {
    /// Parses the position.
    ///
    /// # Errors
    ///
    /// 422, which lists the forms.
    pub(super) fn parse(self) -> Result<StartFrom, Problem> {
        let Self(text) = self;
        if text.eq_ignore_ascii_case("latest") {
            return Ok(StartFrom::Latest);
        }
        if text.eq_ignore_ascii_case("earliest") {
            return Ok(StartFrom::Earliest);
        }
        if let Ok(offset) = text.parse::<u64>() {
            let offset = Offset::try_from(offset).map_err(|error| impossible("from", &error))?;
            return Ok(StartFrom::Offset(offset));
        }
        duration::moment(&text).map(StartFrom::Time).map_err(|error| {
            if text.starts_with(|first: char| first.is_ascii_digit()) {
                return impossible("from", &format!("{error}; {TIME_HINT}"));
            }
            let why = format!("it is \"latest\", \"earliest\", an offset, or a time; {TIME_HINT}");
            impossible("from", &why)
        })
    }
}

/// Checks that a new subscription can start at `from` without receiving earlier messages.
///
/// # Errors
///
/// 422 for a future time or an offset beyond the end; 503 while the end of a partition is unknown.
pub(super) async fn check(
    face: &Face,
    from: StartFrom,
    topics: &[TopicPattern],
) -> Result<(), Problem> {
    match from {
        StartFrom::Latest | StartFrom::Earliest | StartFrom::Offset(Offset(0)) => Ok(()),
        StartFrom::Offset(offset) => check_offset(face, offset, topics).await,
        StartFrom::Time(at) => check_time(face, "from", at).await,
    }
}

/// Returns once cluster time has reached `at`.
///
/// # Errors
///
/// 422, which names `field`, if `at` is further ahead than clocks differ.
pub(super) async fn check_time(face: &Face, field: &str, at: WallTime) -> Result<(), Problem> {
    let now = cluster::control_status(face).await?.time;
    let ahead = Duration::from_millis(at.0.saturating_sub(now.0));
    if ahead > CLOCK_SKEW_MAX {
        let (at, now) = (duration::rfc3339(at), duration::rfc3339(now));
        return Err(impossible(field, &format!("{at} is in the future; cluster time is {now}")));
    }
    if !ahead.is_zero() {
        tokio::time::sleep(ahead).await;
    }
    Ok(())
}

async fn check_offset(face: &Face, offset: Offset, topics: &[TopicPattern]) -> Result<(), Problem> {
    let view = face.0.node.view();
    let mut unchecked = partitions(&view, offset, topics)?;
    let mut reads = 0;
    loop {
        let figures = face.figures(unchecked.iter().map(|one| one.id).collect()).await?;
        // Every replica's end is a lower bound of the true end.
        unchecked.retain(|one| figures.get(&one.id).is_none_or(|held| held.end < offset));
        let Some(partition) = unchecked.first() else { return Ok(()) };
        reads += 1;
        let place = format!("partition {} of topic '{}'", partition.number, partition.topic);
        // Below `fsync`, a publish is acknowledged before it moves the end.
        let is_final = reads == END_READS_MAX || partition.config.durability == Durability::Fsync;
        match figures.get(&partition.id).filter(|held| held.serving) {
            Some(held) if is_final => {
                return Err(beyond_end(offset, &format!("{place}, which ends at {}", held.end)));
            }
            None if reads == END_READS_MAX => {
                let detail = format!("from: the end of {place} is unknown while it has no leader");
                return Err(Problem::new(Kind::NotReady, detail));
            }
            Some(_) | None => tokio::time::sleep(END_READ_PAUSE).await,
        }
    }
}

/// The partitions in which a subscription would start at `offset`, which is not 0.
fn partitions<'a>(
    view: &'a View,
    offset: Offset,
    topics: &[TopicPattern],
) -> Result<Vec<&'a Partition>, Problem> {
    let mut names = BTreeSet::new();
    for pattern in topics {
        let matching = view.topics_matching(pattern);
        if matching.is_empty() {
            return Err(beyond_end(offset, &format!("'{pattern}', which matches no topic yet")));
        }
        names.extend(matching);
    }
    let topics = names.iter().filter_map(|name| view.topics.get(name));
    let ranges = topics.flat_map(|topic| &topic.partitions);
    Ok(ranges.filter_map(|range| view.partitions.get(&range.partition)).map(|one| &**one).collect())
}

fn beyond_end(offset: Offset, place: &str) -> Problem {
    impossible("from", &format!("offset {offset} is beyond the end of {place}; {TIME_HINT}"))
}
