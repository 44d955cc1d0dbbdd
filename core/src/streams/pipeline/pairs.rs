//! The join of a changing left row that has many matches, such as a customer with 100,000 orders
//! (rule F2c).
//!
//! Such a row is *wide*. The effects of each of its matches are a row of the state, a *pair*, so a
//! change of one order costs the same however many others there are. A change of the customer
//! updates all pairs, over several steps.

use bytes::Bytes;

use super::Step;
use super::changes::Version;
use super::evaluation::{Evaluated, Origin};
use super::joins::Matches;
use super::rows::{Rejection, failed};
use crate::streams::join::{Side, SourceRow};
use crate::streams::plan::Join;
use crate::streams::state::{Section, successor};
use crate::wire;
use crate::zoo::is_planted;

/// A left row, as the state has it.
struct LeftRow<'a> {
    identity: &'a [u8],
    version: Version,
    /// The join key and the values; `None` if the row is deleted or can meet no other.
    current: Option<(Bytes, SourceRow)>,
}

impl Step<'_> {
    /// Evaluates a stored left row. For a wide one, it starts the update of the pairs instead.
    pub(super) fn join_version(
        &mut self,
        join: &Join,
        join_key: &[u8],
        identity: &[u8],
        row: &SourceRow,
    ) -> Result<Vec<Evaluated>, Rejection> {
        if !self.has_deferred()
            && let Some(evaluated) = self.look_up(join, join_key, row).map_err(failed)?
        {
            return Ok(evaluated);
        }
        self.state.write(Section::Wide.key(&[join_key, identity]), &());
        self.defer_change(identity);
        Ok(Vec::new())
    }

    pub(super) fn is_wide(&self, join_key: &[u8], identity: &[u8]) -> bool {
        self.state.get(&Section::Wide.key(&[join_key, identity])).is_some()
    }

    /// Whether a new version of a wide row changes none of the columns that an aggregation reads.
    pub(super) fn repeats_wide_row(&mut self, identity: &[u8], new: &SourceRow) -> bool {
        if self.plan.aggregation.is_none() || self.state.first(Section::Wide).is_none() {
            return false;
        }
        self.left_row(identity).current.is_some_and(|(join_key, old)| {
            self.is_wide(&join_key, identity)
                && wire::encode(&old.values) == wire::encode(&new.values)
        })
    }

    /// Notes that a right row has changed for the wide rows with a join key.
    pub(super) fn schedule_pair_refresh(&mut self, join_key: &[u8], right_key: &[u8]) {
        if let Some((first, _)) = self.state.seek(&Section::Wide.key(&[join_key]), &[]) {
            let entry = Section::PairRefresh.key(&[join_key, right_key]);
            self.state.write(entry, &(join_key.len() as u32, first));
        }
    }

    /// Joins one wide row with a changed right row. Returns whether any was waiting for that.
    pub(super) fn refresh_one_pair(&mut self) -> bool {
        let Some(join) = &self.plan.join else { return false };
        let Some(entry) = self.state.first(Section::PairRefresh) else { return false };
        let stored = self.state.take(&entry).unwrap_or_default();
        let Some((length, from)) = self.state.decode::<(u32, Bytes)>(&stored) else { return true };
        let (join_key, right_key) = entry[1..].split_at(length as usize);
        let prefix = Section::Wide.key(&[join_key]);
        let Some((key, _)) = self.state.seek(&prefix, &from) else { return true };
        self.state.write(entry.clone(), &(length, Bytes::from(successor(&key))));
        let mut left = self.left_row(&key[prefix.len()..]);
        self.update_pair(join, &mut left, right_key);
        self.finish_pairs(join, left);
        true
    }

    /// Updates the next pair that a changed row has or should have, and returns the message key of
    /// its right row. Finishes the row if there is none.
    pub(super) fn update_next_pair(
        &mut self,
        join: &Join,
        identity: &[u8],
        from: &[u8],
    ) -> Option<Vec<u8>> {
        let mut left = self.left_row(identity);
        let next_in = |section: Section, owner: &[u8]| {
            let prefix = section.key(&[owner]);
            let (key, _) = self.state.seek(&prefix, &section.key(&[owner, from]))?;
            Some(key[prefix.len()..].to_vec())
        };
        let mut old = next_in(Section::Pair, identity);
        if is_planted("join-keeps-old-pairs") {
            old = None;
        }
        let new = left.current.as_ref().and_then(|(key, _)| next_in(Section::Right, key));
        let next = old.into_iter().chain(new).min();
        match &next {
            Some(right_key) => self.update_pair(join, &mut left, right_key),
            None => self.finish_pairs(join, left),
        }
        next
    }

    fn left_row<'k>(&self, identity: &'k [u8]) -> LeftRow<'k> {
        let version: Version =
            self.state.read(&Section::Input.key(&[identity])).unwrap_or_default();
        let current = version.join_key.clone().and_then(|join_key| {
            let row: SourceRow = self.state.read(&Section::Left.key(&[&join_key, identity]))?;
            Some((join_key, row))
        });
        LeftRow { identity, version, current }
    }

    /// Gives a pair the effects of the current versions of its two rows.
    fn update_pair(&mut self, join: &Join, left: &mut LeftRow<'_>, right_key: &[u8]) {
        let mut matches = Matches::default();
        let mut outcome = Ok(());
        if let Some((join_key, row)) = &left.current {
            let key = Section::Right.key(&[join_key, right_key]);
            if let Some(right) = self.state.read::<SourceRow>(&key) {
                outcome = self.add_match(join, Side::Left, row, key.into(), right, &mut matches);
            }
        }
        let key = Section::Pair.key(&[left.identity, right_key]);
        let mut pair: Version = self.state.read(&key).unwrap_or_default();
        if left.version.hand_over(&matches.evaluated, &mut pair) {
            self.state.write(Section::Input.key(&[left.identity]), &left.version);
        }
        let replaced = self.replace_effects(&mut pair, matches.evaluated, &key);
        // A match that WHERE drops is stored too, because it keeps the row from being unmatched.
        if matches.count > 0 {
            self.state.write(key, &pair);
        } else {
            self.state.take(&key);
        }
        if let Err(error) = outcome.map_err(failed).and(replaced) {
            self.reject_values(
                error,
                left.current.as_ref().map_or(&[][..], |(_, row)| &row.values),
            );
        }
    }

    /// Retracts the effects that a row had before it became wide. A row without matches is no
    /// longer wide.
    fn finish_pairs(&mut self, join: &Join, left: LeftRow<'_>) {
        let Some((join_key, row)) = left.current else { return };
        let mut evaluated = Ok(Vec::new());
        if self.state.seek(&Section::Pair.key(&[left.identity]), &[]).is_none() {
            self.state.delete(&Section::Wide.key(&[&join_key, left.identity]));
            evaluated = self.evaluate_unmatched(join, &row).map(Vec::from_iter).map_err(failed);
        }
        if let Err(error) = self.replace(left.identity, left.version, evaluated, Origin::default())
        {
            self.reject_values(error, &row.values);
        }
    }
}
