//! MirrorIsPrefix, PromotedTakesNoCopies and MirrorRefusesPublishes, over the publishes and reads
//! of a source and a target cluster.
//!
//! The order of the observations does not matter: a read of the target may come before the read of
//! the source that it is compared with, and before the report of a promotion.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use sprawl_core::broker::log::{Header, Message, Record};
use sprawl_core::ids::MessageId;
use sprawl_core::time::WallTime;

use super::{Findings, wording};

/// The time by which a cluster's clock may be ahead of a reader's, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 250;
/// The header that names a message of a transaction, which cannot have an id.
pub(crate) const ID_HEADER: &str = "id";

/// A topic and a partition number.
pub(crate) type PartitionKey = (&'static str, u32);
/// A partition and an offset.
pub(crate) type Position = (PartitionKey, u64);

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Source,
    Target,
}

/// A message that a client has sent, once, to one cluster.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) side: Side,
    pub(crate) message: Message,
    pub(crate) fate: Fate,
}

/// The reason for which a cluster may lack a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Lasts,
    /// It has a TTL. Only messages to the source do.
    Expires,
    /// Compaction removes it for a later message with its key.
    Compacted,
    /// Retention may remove it from this time on.
    RetainedUntil(WallTime),
    /// Its transaction is aborted, so no reader may ever get it.
    Aborted,
}

/// The response to a fetch, which covers the offsets `from..next`.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    pub(crate) partition: PartitionKey,
    pub(crate) from: u64,
    pub(crate) next: u64,
    pub(crate) end: u64,
    pub(crate) records: Vec<Record>,
    pub(crate) received_at: WallTime,
}

/// A partition's entry in the report of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
pub(crate) struct PartitionReport {
    pub(crate) end_offset: u64,
    pub(crate) missing_from: Option<u64>,
    pub(crate) missing_until: Option<u64>,
    pub(crate) source_end_is_final: bool,
}

/// The report of a promotion.
#[derive(Clone, Debug)]
pub(crate) struct PromotionReport {
    pub(crate) is_forced: bool,
    pub(crate) partitions: BTreeMap<PartitionKey, PartitionReport>,
}

/// All that the clients of both clusters have observed.
#[derive(Debug, Default)]
pub(crate) struct MirrorHistory {
    /// The offsets below which the source was purged before the mirror started.
    pub(crate) purged: BTreeMap<PartitionKey, u64>,
    pub(crate) is_promotion_requested: bool,
    pub(crate) report: Option<PromotionReport>,
    /// The messages sent, by id.
    attempts: BTreeMap<String, Attempt>,
    /// The ids that the source has acknowledged or served.
    source_ids: BTreeMap<Position, String>,
    /// The headers that the source has served.
    source_headers: BTreeMap<Position, Header>,
    /// The offsets at which the source has shown two different messages.
    source_changes: Vec<String>,
    target_pages: Vec<Page>,
    /// The target's acknowledgements, each with whether a promotion had been requested by then.
    target_acks: Vec<(Position, bool)>,
    /// The first end that a leader reported as sealed before any promotion was requested.
    early_seal: Option<(Side, Position)>,
}

impl MirrorHistory {
    pub(crate) fn on_attempt(&mut self, attempt: Attempt) {
        self.attempts.insert(id_of(&attempt.message), attempt);
    }

    pub(crate) fn on_acknowledged(&mut self, side: Side, message: &Message, at: Position) {
        match side {
            Side::Source => self.on_source_message(at, id_of(message)),
            Side::Target => self.target_acks.push((at, self.is_promotion_requested)),
        }
    }

    pub(crate) fn on_page(&mut self, side: Side, page: Page) {
        if side == Side::Target {
            return self.target_pages.push(page);
        }
        for record in &page.records {
            let at = (page.partition, record.header().offset.0);
            self.on_source_message(at, id_of(&message_of(record)));
            self.source_headers.insert(at, *record.header());
        }
    }

    /// Records a leader's report of its end. Only a promotion makes a topic read-only, so until
    /// one is requested, every leader still accepts publishes or copies.
    pub(crate) fn on_end(&mut self, side: Side, end: Position, is_sealed: bool) {
        if is_sealed && !self.is_promotion_requested {
            self.early_seal.get_or_insert((side, end));
        }
    }

    fn on_source_message(&mut self, at: Position, id: String) {
        if let Some(earlier) = self.source_ids.insert(at, id.clone()).filter(|old| *old != id) {
            let detail = format!(
                "at {} the source had {earlier}, and then {id}",
                wording::topic_position(at)
            );
            self.source_changes.push(detail);
        }
    }

    /// Returns the id and the payload of a message, unless it may be removed. The copy of a
    /// diverged message has its id in a header.
    pub(crate) fn lasting_payload(&self, record: &Record) -> Option<(String, Bytes)> {
        let message = message_of(record);
        let id = header_of(&message, "sprawl-source-id").unwrap_or_else(|| id_of(&message));
        // An aborted message is listed, so that it shows if only one cluster has it.
        let may_go = |sent: &Attempt| !matches!(sent.fate, Fate::Lasts | Fate::Aborted);
        (!self.attempts.get(&id).is_some_and(may_go))
            .then(|| (id, message.payload.unwrap_or_default()))
    }

    /// Checks the observations so far. `source_ends` is given once both clusters have been read to
    /// their ends, the source last.
    pub(crate) fn check(
        &self,
        source_ends: Option<&BTreeMap<PartitionKey, u64>>,
        findings: &Findings,
    ) {
        for change in &self.source_changes {
            findings.violated("MirrorIsPrefix", change.clone());
        }
        for page in &self.target_pages {
            self.check_omissions(page, findings);
            for record in &page.records {
                self.check_record(page.partition, record, source_ends.is_some(), findings);
            }
        }
        for &(at, was_requested) in &self.target_acks {
            if !was_requested || self.is_promoted(at) == Some(false) {
                let detail =
                    format!("the mirror acknowledged a publish at {}", wording::topic_position(at));
                findings.violated("MirrorRefusesPublishes", detail);
            }
        }
        if let Some((side, end)) = self.early_seal {
            let cluster = if side == Side::Source { "source" } else { "target" };
            let detail = format!(
                "the {cluster} reported its end at {} as sealed while it still accepted messages",
                wording::topic_position(end)
            );
            findings.violated("PromotedTakesNoCopies", detail);
        }
        if let (Some(report), Some(source_ends)) = (&self.report, source_ends) {
            self.check_report(report, source_ends, findings);
        }
    }

    /// Whether a position is at or after the reported end of its partition, if there is a report.
    pub(crate) fn is_promoted(&self, position: Position) -> Option<bool> {
        let (partition, offset) = position;
        Some(offset >= self.report.as_ref()?.partitions.get(&partition)?.end_offset)
    }

    /// Checks that a page of the target lacks only messages that may have been removed.
    fn check_omissions(&self, page: &Page, findings: &Findings) {
        let from = page.from.max(self.purged.get(&page.partition).copied().unwrap_or(0));
        let covered = (page.partition, from)..(page.partition, page.next.max(from));
        let latest = WallTime(page.received_at.0 + CLOCK_TOLERANCE_MS);
        for (at, id) in self.source_ids.range(covered) {
            let is_served = page.records.iter().any(|one| one.header().offset.0 == at.1);
            if !is_served && !self.may_be_gone(at, id, latest) {
                let detail = format!("the target skips {id} at {}", wording::topic_position(*at));
                findings.violated("MirrorIsPrefix", detail);
            }
        }
    }

    fn may_be_gone(&self, at: &Position, id: &String, now: WallTime) -> bool {
        let Some(attempt) = self.attempts.get(id) else { return false };
        match attempt.fate {
            Fate::Lasts | Fate::Aborted => false,
            Fate::Expires => self.source_headers.get(at).is_none_or(|one| one.timing.is_over(now)),
            Fate::RetainedUntil(time) => time <= now,
            // A message whose offset no client has seen may be a later one.
            Fate::Compacted => self.attempts.iter().any(|(other, sent)| {
                let mut up_to_here = self.source_ids.range((at.0, 0)..=*at);
                sent.message.key == attempt.message.key && up_to_here.all(|(_, id)| id != other)
            }),
        }
    }

    /// Checks a message that the target has served.
    fn check_record(
        &self,
        partition: PartitionKey,
        record: &Record,
        is_source_read: bool,
        findings: &Findings,
    ) {
        let header = record.header();
        let message = message_of(record);
        let at = (partition, header.offset.0);
        let id = id_of(&message);
        let Some(attempt) = self.attempts.get(&id).filter(|sent| sent.message == message) else {
            let detail = format!(
                "no client sent the target's message at {}: {}",
                wording::topic_position(at),
                wording::in_words(&message)
            );
            return findings.violated("MirrorIsPrefix", detail);
        };
        if attempt.fate == Fate::Aborted {
            let detail =
                format!("the target has the aborted {id} at {}", wording::topic_position(at));
            findings.violated("MirrorIsPrefix", detail);
        }
        if attempt.side == Side::Target {
            if !self.is_promotion_requested || self.is_promoted(at) == Some(false) {
                let detail = format!(
                    "the mirror stored the publish {id} at {}",
                    wording::topic_position(at)
                );
                findings.violated("MirrorRefusesPublishes", detail);
            }
            return;
        }
        if self.is_promoted(at) == Some(true) {
            let detail = format!(
                "the source's {id} is at {}, past the reported end",
                wording::topic_position(at)
            );
            findings.violated("PromotedTakesNoCopies", detail);
        }
        // Any other message may be removed before a client has seen it at the source.
        let must_be_known = is_source_read && attempt.fate == Fate::Lasts;
        let original = self.source_ids.get(&at);
        if original.map_or(must_be_known, |original| *original != id) {
            let detail = format!(
                "at {} the target has {id}, but the source has {}",
                wording::topic_position(at),
                wording::optional(original, "nothing")
            );
            findings.violated("MirrorIsPrefix", detail);
        }
        if let Some(original) = self.source_headers.get(&at)
            && (original.time, original.timing) != (header.time, header.timing)
        {
            let detail = format!(
                "{id} at {} has timestamp {} and {} in the target, but {} and {} in the source",
                wording::topic_position(at),
                header.time.0,
                wording::in_words(&header.timing),
                original.time.0,
                wording::in_words(&original.timing)
            );
            findings.violated("MirrorIsPrefix", detail);
        }
    }

    /// Checks the report against the final ends of the source.
    fn check_report(
        &self,
        report: &PromotionReport,
        source_ends: &BTreeMap<PartitionKey, u64>,
        findings: &Findings,
    ) {
        for (partition, &source_end) in source_ends {
            let reported = report.partitions.get(partition);
            let is_true = match reported {
                Some(reported) => reported.is_true(report.is_forced, source_end),
                // The source may have grown without the target's knowledge.
                None => report.is_forced || source_end == 0,
            };
            if !is_true {
                let kind = if report.is_forced { "forced" } else { "planned" };
                let detail = format!(
                    "the source's {} ends at offset {source_end}, but the {kind} promotion \
                     reported {}",
                    wording::topic_partition(*partition),
                    wording::optional(reported, "nothing for it")
                );
                findings.violated("PromotedTakesNoCopies", detail);
            }
        }
    }
}

impl PartitionReport {
    fn is_true(&self, is_forced: bool, source_end: u64) -> bool {
        let Self { end_offset: end, missing_from, missing_until, source_end_is_final } = *self;
        if !is_forced {
            let is_complete = missing_from.or(missing_until).is_none() && source_end_is_final;
            return is_complete && end == source_end;
        }
        end <= source_end
            && missing_from == Some(end)
            && missing_until.is_none_or(|until| end < until && until <= source_end)
            && (!source_end_is_final || missing_until.unwrap_or(end) == source_end)
    }
}

impl fmt::Display for PartitionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from = wording::optional(self.missing_from, "not given");
        let until = wording::optional(self.missing_until, "not given");
        let finality = if self.source_end_is_final { "final" } else { "not final" };
        write!(
            f,
            "the end offset {} (missing from: {from}, missing until: {until}), and that the \
             source's end is {finality}",
            self.end_offset
        )
    }
}

fn message_of(record: &Record) -> Message {
    record.message().ok().flatten().unwrap_or_default()
}

fn id_of(message: &Message) -> String {
    let named = header_of(message, ID_HEADER);
    named.or_else(|| message.id.as_ref().map(MessageId::to_string)).unwrap_or_default()
}

fn header_of(message: &Message, wanted: &str) -> Option<String> {
    let (_, value) = message.headers.iter().find(|(name, _)| name == wanted)?;
    String::from_utf8(value.as_ref()?.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{Body, Timing};
    use sprawl_core::ids::{EntryIndex, Epoch, Offset};

    use super::*;
    use crate::invariants::fixtures::{HOLDS, P, new_message, violations_of};

    const PARTITION: PartitionKey = ("orders", 0);

    /// Builds a page in which each letter is a message and each dot is a gap.
    fn page(log: &str, time: u64) -> Page {
        let record = |(letter, offset): (char, u64)| {
            let header = Header {
                epoch: Epoch(1),
                index: EntryIndex(offset + 1),
                offset: Offset(offset),
                time: WallTime(time),
                is_message: true,
                timing: Timing::default(),
            };
            Record::seal(
                P,
                header,
                &Body::Message(new_message(&letter.to_string(), None, "payload")),
            )
        };
        let records = log.chars().zip(0..).filter(|(letter, _)| *letter != '.').map(record);
        let records = records.collect();
        let end = log.len() as u64;
        Page { partition: PARTITION, from: 0, next: end, end, records, received_at: WallTime(9) }
    }

    /// Checks a page of the target against a source that has `abc`. `X` was sent to the target.
    fn check(target: Page, promotion: Option<(bool, PartitionReport)>) -> Vec<&'static str> {
        let mut history = MirrorHistory::default();
        for (ids, side) in [("abc", Side::Source), ("X", Side::Target)] {
            for message in page(ids, 1).records.iter().map(message_of) {
                history.on_attempt(Attempt { side, message, fate: Fate::Lasts });
            }
        }
        history.on_page(Side::Target, target);
        history.on_page(Side::Source, page("abc", 1));
        history.is_promotion_requested = promotion.is_some();
        history.report = promotion.map(|(is_forced, report)| PromotionReport {
            is_forced,
            partitions: [(PARTITION, report)].into(),
        });
        violations_of(|findings| history.check(Some(&[(PARTITION, 3)].into()), findings))
    }

    fn promotion(is_forced: bool, end: u64, until: Option<u64>) -> Option<(bool, PartitionReport)> {
        let report = PartitionReport {
            end_offset: end,
            missing_from: is_forced.then_some(end),
            missing_until: until,
            source_end_is_final: !is_forced,
        };
        Some((is_forced, report))
    }

    #[test]
    fn target_must_serve_a_prefix_with_the_same_times() {
        assert_eq!(check(page("ab", 1), None), HOLDS);
        for (log, time) in [("a.c", 1), ("aab", 1), ("abca", 1), ("az", 1), ("ab", 2)] {
            assert_eq!(check(page(log, time), None), ["MirrorIsPrefix"], "{log} at time {time}");
        }
    }

    /// Checks a page of the target against a source that has `abc`, all with one key and fate.
    fn check_fate(target: &str, fate: Fate) -> Vec<&'static str> {
        let mut history = MirrorHistory::default();
        for message in page("abc", 1).records.iter().map(message_of) {
            history.on_attempt(Attempt { side: Side::Source, message, fate });
        }
        history.on_page(Side::Source, page("abc", 1));
        history.on_page(Side::Target, page(target, 1));
        violations_of(|findings| history.check(None, findings))
    }

    #[test]
    fn target_lacks_only_what_compaction_or_retention_may_remove() {
        assert_eq!(check_fate("..c", Fate::Compacted), HOLDS);
        assert_eq!(check_fate("ab.", Fate::Compacted), ["MirrorIsPrefix"]);
        assert_eq!(check_fate("..c", Fate::RetainedUntil(WallTime(5))), HOLDS);
        assert_eq!(check_fate("..c", Fate::RetainedUntil(WallTime(5_000))), ["MirrorIsPrefix"]);
        assert_eq!(check_fate("abc", Fate::Aborted), ["MirrorIsPrefix"]);
    }

    #[test]
    fn reported_end_separates_copies_from_publishes() {
        assert_eq!(check(page("abX", 1), promotion(true, 2, Some(3))), HOLDS);
        assert_eq!(check(page("abc", 1), promotion(true, 2, None)), ["PromotedTakesNoCopies"]);
        assert_eq!(check(page("aX", 1), promotion(true, 2, None)), ["MirrorRefusesPublishes"]);
        assert_eq!(check(page("aX", 1), None), ["MirrorRefusesPublishes"]);
    }

    #[test]
    fn end_is_sealed_only_after_a_promotion_is_requested() {
        let check_end = |is_promotion_requested, is_sealed| {
            let mut history = MirrorHistory { is_promotion_requested, ..MirrorHistory::default() };
            history.on_end(Side::Source, (PARTITION, 3), is_sealed);
            violations_of(|findings| history.check(None, findings))
        };
        assert_eq!(check_end(false, false), HOLDS);
        assert_eq!(check_end(true, true), HOLDS);
        assert_eq!(check_end(false, true), ["PromotedTakesNoCopies"]);
    }

    #[test]
    fn report_must_agree_with_the_source_end() {
        assert_eq!(check(page("abcX", 1), promotion(false, 3, None)), HOLDS);
        assert_eq!(check(page("ab", 1), promotion(false, 2, None)), ["PromotedTakesNoCopies"]);
        assert_eq!(check(page("ab", 1), promotion(true, 2, Some(4))), ["PromotedTakesNoCopies"]);
    }
}
