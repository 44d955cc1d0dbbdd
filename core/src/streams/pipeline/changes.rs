//! Follows updates and deletes (rule F8).
//!
//! A message does not say what its row was before. The state therefore keeps the *effects* of each
//! input key: its contributions to groups, or its results. An update or a tombstone replaces them
//! in the same step. So does a version that fails, which has no effects. Sums are exact, so a
//! retraction leaves no rounding error.
//!
//! If a table has its own key, several input rows can compete for one of its rows. The state has a
//! row for each such *candidate*, with the best or newest first, and the table shows the first one.
//!
//! A join of two tables also stores its left rows by join key. A change on the right stores a
//! cursor over them, and later steps join each row again and replace its effects. That is
//! idempotent, so it needs no order against other changes, and continues after a failover.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Step;
use super::distinct::{Candidate, Rank};
use super::evaluation::{Evaluated, Origin};
use super::expiry::Subject;
use super::rows::{Decoded, Rejection, failed};
use crate::ids::IdHash;
use crate::streams::accumulator::Sign;
use crate::streams::decode::InputMessage;
use crate::streams::groups::Contribution;
use crate::streams::join::{Side, SourceRow};
use crate::streams::limit_error::LimitError;
use crate::streams::plan::Aggregation;
use crate::streams::results::ResultRow;
use crate::streams::row_error::RowError;
use crate::streams::state::{Section, short_key, successor};
use crate::streams::value::{Value, sort_key};
use crate::zoo::is_planted;

/// The current version of an input key. A plan uses one of the three kinds of effects. This is a
/// stored form: add no fields.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Version {
    /// The join key under which the row is stored.
    pub(super) join_key: Option<Bytes>,
    /// Orders the rows that have the same key in a table.
    arrival: u64,
    /// The encoded contributions to groups, and the number of each.
    contributions: BTreeMap<Bytes, i64>,
    /// The state keys of the results that compete for a table's rows, with the keys of those rows.
    candidates: BTreeMap<Bytes, Vec<Value>>,
    /// The hash of the result in a stream.
    result: Option<IdHash>,
}

impl Step<'_> {
    /// Handles a new version of a row, or its deletion. A version that fails deletes the row too,
    /// so that no result is based on outdated values.
    pub(super) fn change(&mut self, input: &InputMessage, row: Decoded) -> Result<(), Rejection> {
        if self.has_input_keys() {
            // The table itself holds the only effect of each key.
            let Some(row) = row.transpose() else { return self.delete_key(input) };
            let outcome = row.and_then(|row| self.append(Side::Left, row, Some(input)));
            return outcome.or_else(|error| self.delete_key(input).and(Err(error)));
        }
        let identity = self.identity(input)?;
        if self.keeps_message_keys() {
            self.is_own = self.share.owns(&identity);
            if !self.is_own {
                return Ok(());
            }
        }
        if let Ok(Some(row)) = &row
            && self.repeats_wide_row(&identity, row)
        {
            self.touch(|| (identity.clone(), Subject::Input));
            return Ok(());
        }
        let mut version = self.outdate(&identity);
        if self.plan.aggregation.is_none() {
            self.progress.arrivals += 1;
            version.arrival = self.progress.arrivals;
        }
        let evaluated = row.and_then(|row| match row {
            Some(row) => self.admit(&identity, &mut version, row, input),
            None => Ok(Vec::new()),
        });
        if version.join_key.is_some() || evaluated.iter().flatten().any(|one| self.owns(one)) {
            self.touch(|| (identity.clone(), Subject::Input));
        }
        self.replace(&identity, version, evaluated, self.origin(input))
    }

    /// Retracts a row whose time to live has passed.
    pub(super) fn forget_input(&mut self, identity: &[u8]) {
        let version = self.outdate(identity);
        if let Err(error) = self.replace(identity, version, Ok(Vec::new()), Origin::default()) {
            self.reject_values(error, &[]);
        }
    }

    /// Notes that the joined table has changed for the left rows with a key. They can be too many
    /// for one step.
    pub(super) fn schedule_refresh(&mut self, join_key: &[u8]) {
        if let Some((first, _)) = self.state.seek(&Section::Left.key(&[join_key]), &[]) {
            self.state.put(Section::Refresh.key(&[join_key]), first);
        }
    }

    /// Joins one left row again. Returns whether any was waiting for that.
    pub(super) fn refresh_one(&mut self) -> bool {
        let Some(join) = &self.plan.join else { return false };
        let Some(entry) = self.state.first(Section::Refresh) else { return false };
        let prefix = Section::Left.key(&[&entry[1..]]);
        let from = self.state.take(&entry);
        let Some((key, row)) = self.state.seek(&prefix, &from.unwrap_or_default()) else {
            return true;
        };
        self.state.put(entry.clone(), successor(&key).into());
        let Some(row) = self.state.decode::<SourceRow>(&row) else { return true };
        self.begin_row(row.partition);
        let identity = &key[prefix.len()..];
        if self.is_wide(&entry[1..], identity) {
            return true;
        }
        let version = self.state.read(&Section::Input.key(&[identity])).unwrap_or_default();
        let evaluated = self.join_version(join, &entry[1..], identity, &row);
        let origin = Origin { key: row.message_key, partition: row.partition };
        if let Err(error) = self.replace(identity, version, evaluated, origin) {
            self.reject_values(error, &row.values);
        }
        true
    }

    /// The bytes that stand for the row of a message in the state.
    pub(super) fn identity(&self, input: &InputMessage) -> Result<Vec<u8>, Rejection> {
        let missing = || failed(RowError::ChangeWithoutKey);
        Ok([&[self.branch][..], &short_key(&self.row_key(input).ok_or_else(missing)?)].concat())
    }

    pub(super) fn keeps_message_keys(&self) -> bool {
        self.plan.aggregation.is_none() && !self.mode.is_table()
    }

    /// Reads the current version of a row, and takes it out of the join.
    fn outdate(&mut self, identity: &[u8]) -> Version {
        let key = Section::Input.key(&[identity]);
        let mut version: Version = self.state.read(&key).unwrap_or_default();
        if let Some(join_key) = version.join_key.take() {
            self.state.delete(&Section::Left.key(&[&join_key, identity]));
            if self.state.take(&Section::Wide.key(&[&join_key, identity])).is_some() {
                self.defer_change(identity);
            }
        }
        version
    }

    /// Evaluates a new version, and stores it if changes of the joined table can affect it.
    fn admit(
        &mut self,
        identity: &[u8],
        version: &mut Version,
        mut row: SourceRow,
        input: &InputMessage,
    ) -> Result<Vec<Evaluated>, Rejection> {
        let is_excluded = self.is_excluded(Side::Left, &row.values);
        let timed = self.read_time(Side::Left, &mut row, Some(input), is_excluded);
        if is_excluded {
            return Ok(Vec::new());
        }
        timed?;
        let Some(join) = &self.plan.join else { return self.evaluate_all(&row).map_err(failed) };
        version.join_key = self.join_key(join, Side::Left, &row)?.map(Bytes::from);
        let Some(join_key) = version.join_key.as_deref() else {
            return self.evaluate_unmatched(join, &row).map(Vec::from_iter).map_err(failed);
        };
        self.state.write(Section::Left.key(&[join_key, identity]), &row);
        self.join_version(join, join_key, identity, &row)
    }

    /// Replaces the effects of a version, and stores it.
    pub(super) fn replace(
        &mut self,
        identity: &[u8],
        mut version: Version,
        evaluated: Result<Vec<Evaluated>, Rejection>,
        origin: Origin,
    ) -> Result<(), Rejection> {
        let (mut new, outcome) = match evaluated {
            Ok(new) => (new, Ok(())),
            Err(error) => (Vec::new(), Err(error)),
        };
        new.retain(|one| self.keeps_message_keys() || self.owns(one));
        let replaced = if self.keeps_message_keys() {
            self.replace_result(&mut version, new, origin)
        } else if version.join_key.is_some() && self.has_deferred() {
            // The row is wide. Its old effects stay until its pairs have replaced them.
            Ok(())
        } else {
            self.replace_effects(&mut version, new, &[])
        };
        let key = Section::Input.key(&[identity]);
        if version.is_empty() {
            self.state.take(&key);
        } else {
            self.state.write(key, &version);
        }
        // Only the pipeline that has a window knows that a change has missed it.
        self.is_own |= outcome.is_ok();
        outcome.and(replaced)
    }

    /// Replaces the contributions or the candidates of a version. `pair` is its key in the state if
    /// it is a pair, and otherwise empty.
    pub(super) fn replace_effects(
        &mut self,
        version: &mut Version,
        new: Vec<Evaluated>,
        pair: &[u8],
    ) -> Result<(), Rejection> {
        if let Some(aggregation) = &self.plan.aggregation {
            return self.replace_contributions(aggregation, version, new);
        }
        self.replace_candidates(version, new, pair);
        Ok(())
    }

    /// Applies the difference between two versions to the groups. Fails if it concerns a window
    /// that has closed.
    fn replace_contributions(
        &mut self,
        aggregation: &Aggregation,
        version: &mut Version,
        new: Vec<Evaluated>,
    ) -> Result<(), Rejection> {
        let mut old = std::mem::take(&mut version.contributions);
        if is_planted("job-retraction-skipped") {
            old.clear();
        }
        let mut outcome = Ok(());
        let env = self.env;
        let form = self.groups.form;
        let mut update = |row: &Contribution, sign| {
            self.groups.update(aggregation, row, sign, self.watermark, &mut self.state);
            if outcome.is_ok() {
                outcome = self.check_windows(row.time);
            }
        };
        for evaluated in new {
            let Evaluated::Contribution(row) = evaluated else { continue };
            let encoded = row.encode();
            // A contribution that both versions make stays in its group. Those that remain in `old`
            // afterwards are retracted.
            match old.get_mut(&encoded) {
                Some(count) if *count > 0 => *count -= 1,
                Some(_) | None => update(&row, Sign::Add),
            }
            *version.contributions.entry(encoded).or_default() += 1;
        }
        for (encoded, count) in old.into_iter().filter(|(_, count)| *count > 0) {
            if let Some(row) = Contribution::decode(form, &encoded) {
                (0..count).for_each(|_| update(&row, Sign::Retract));
            } else {
                env.report_damaged_state();
            }
        }
        outcome
    }

    /// Several input rows can have one key in a table. All are kept, so that the next one takes
    /// over when the best or newest leaves.
    fn replace_candidates(&mut self, version: &mut Version, new: Vec<Evaluated>, pair: &[u8]) {
        let old = std::mem::take(&mut version.candidates);
        let mut ranked = Vec::new();
        for evaluated in new {
            let (rank, row) = match evaluated {
                Evaluated::Result(row) => (Rank::default(), row),
                Evaluated::Candidate(Candidate { rank, row, .. }) => (rank, row),
                Evaluated::Contribution(_) => continue,
            };
            let values = row.key.unwrap_or_default();
            let json = row.json.unwrap_or_default();
            // The bits are inverted so that the newest row sorts first among those of equal rank.
            let age = (!version.arrival).to_be_bytes();
            // Two pairs can have equal results, and leave one at a time.
            let hash = IdHash::of(&[&json[..], pair].concat()).0.to_be_bytes();
            let table_key = sort_key(&values);
            let key = Bytes::from(Section::Candidate.key(&[&table_key, &rank.bytes, &age, &hash]));
            if !old.contains_key(&key) {
                ranked.push((key.clone(), table_key, rank, json));
            }
            version.candidates.insert(key, values);
        }
        // The old candidates leave first, so that a row can change the type of its own value.
        let mut affected = BTreeMap::new();
        for (key, values) in old {
            if !version.candidates.contains_key(&key) {
                self.state.delete(&key);
                affected.insert(sort_key(&values), values);
            }
        }
        for (key, table_key, rank, json) in ranked {
            if self.is_mixed_with_candidates(&table_key, &rank) {
                let values = version.candidates.remove(&key).unwrap_or_default();
                self.reject_values(failed(RowError::MixedOrder), &values);
            } else if let Some(values) = version.candidates.get(&key) {
                affected.insert(table_key, values.clone());
                self.state.put(key, json);
            }
        }
        for (table_key, values) in affected {
            let best = self.state.seek(&Section::Candidate.key(&[&table_key]), &[]);
            let json = best.map(|(_, json)| json);
            let timestamp = self.timestamp;
            self.publish(ResultRow { key: Some(values), json, timestamp, ..ResultRow::default() });
        }
    }

    /// Whether a rank has no common order with the stored candidates for a table's row.
    fn is_mixed_with_candidates(&self, table_key: &[u8], rank: &Rank) -> bool {
        rank.families().any(|(before, family)| {
            let prefix = Section::Candidate.key(&[table_key, before]);
            let first = self.state.seek(&prefix, &[]);
            first.is_some_and(|(key, _)| key.get(prefix.len()) != Some(&family))
        })
    }

    /// Writes a row's new result to a stream, or a tombstone if it no longer has one.
    fn replace_result(
        &mut self,
        version: &mut Version,
        mut new: Vec<Evaluated>,
        origin: Origin,
    ) -> Result<(), Rejection> {
        let old = version.result.take();
        if let (Some(Evaluated::Result(row)), true) = (new.pop(), new.is_empty()) {
            version.result = row.json.as_deref().map(IdHash::of);
            // Every message is passed on, but a change of the joined table only if it shows.
            if self.timestamp.is_some() || version.result != old {
                self.publish(row);
            }
        } else if old.is_some() {
            self.publish(self.deletion(&[], origin).map_err(failed)?);
        }
        if new.is_empty() {
            return Ok(());
        }
        Err(failed(LimitError::SeveralMatches.into()))
    }
}

impl Version {
    /// Gives a pair this row's arrival, and the contribution that the row has made for it before it
    /// became wide, so that no match counts twice meanwhile. Returns whether there was one.
    pub(super) fn hand_over(&mut self, new: &[Evaluated], pair: &mut Self) -> bool {
        pair.arrival = self.arrival;
        let [Evaluated::Contribution(row)] = new else { return false };
        // If the row has changed too, the pair replaces any one of the old contributions.
        let same = self.contributions.remove_entry(&row.encode());
        let Some((encoded, count)) = same.or_else(|| self.contributions.pop_first()) else {
            return false;
        };
        if count > 1 {
            self.contributions.insert(encoded.clone(), count - 1);
        }
        *pair.contributions.entry(encoded).or_default() += 1;
        true
    }

    fn is_empty(&self) -> bool {
        self.join_key.is_none()
            && self.contributions.is_empty()
            && self.candidates.is_empty()
            && self.result.is_none()
    }
}
