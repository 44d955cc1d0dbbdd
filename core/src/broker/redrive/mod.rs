//! The state machine that copies dead letters back to their topics exactly once (rule S7a).
//!
//! Storing a copy and removing its dead letter are writes to two logs. A redrive therefore first
//! commits a claim, which names its letters and the period in which leaders accept their copies.
//! If it does not finish, the next redrive searches that period, and stores only the missing ones.
//!
//! # S7a. A redrive claims its letters before it copies them
//!
//! Simultaneous redrives rely on the dedup window. They can store a copy twice if that window is
//! shorter than a minute, or if a `modulo` topic grows between them. The search for copies cannot
//! find a deleted one, and may miss one in a log whose times were over a minute ahead.
//!
//! *Without it:* a node fails after storing 1,000 copies, and a redrive three minutes later stores
//! them again.

mod claims;
mod marks;

use std::collections::BTreeSet;
use std::ops::Range;

use super::log::Period;
use crate::ids::{ChangeIndex, Offset};
use crate::time::WallTime;
use crate::zoo::is_planted;
pub use claims::Claims;
pub use marks::{Marks, RUNS_MAX};

/// The time for which a claim lets a redrive store copies. It is half of the dedup window, which
/// therefore still holds any copy that another redrive has stored since the search.
const CLAIM_MILLIS: u64 = 60_000;
/// The tolerated difference between the cluster times of two nodes.
const SKEW_MILLIS: u64 = 30_000;

/// The result of the previous [`RedriveEffect`].
#[derive(Debug)]
pub enum RedriveInput {
    /// The redrive begins, and its node knows of these claims.
    Started(Claims),
    /// These letters have copies.
    Searched(BTreeSet<Offset>),
    /// The claim is committed under this id, after these others.
    Claimed(ChangeIndex, Claims),
    /// These letters have left their topic.
    Checked(BTreeSet<Offset>),
    /// All letters have copies and are removed.
    Moved,
    /// Some letters are still in their topic.
    Interrupted,
}

/// The next step of a redrive. The driver may give up at any step.
#[derive(Debug, PartialEq, Eq)]
pub enum RedriveEffect {
    /// Look for copies from these periods, in all partitions of the original topics.
    Search(Vec<Period>),
    /// Commit a claim.
    Claim(Range<Offset>, Period),
    /// Find out which letters are marked or trimmed by now.
    Check,
    /// Store the copies within `period`, and then remove the letters that have one.
    Move {
        /// The letters that must not be copied.
        except: BTreeSet<Offset>,
        /// The period of the claim.
        period: Period,
    },
    /// Remove the claim. This is the last step.
    Release(ChangeIndex),
    /// Leave the claim to the next redrive.
    Stop,
}

/// The redrive of some dead letters of one partition.
#[derive(Debug)]
pub struct Redrive {
    letters: Range<Offset>,
    /// The letters that need no further copy.
    finished: BTreeSet<Offset>,
    /// The periods that were over when they were searched.
    searched: Vec<Period>,
    /// The periods to search once the claim is committed.
    unsearched: Vec<Period>,
    period: Option<Period>,
    claim: Option<ChangeIndex>,
}

impl Redrive {
    /// Prepares the redrive of letters in this range.
    pub fn new(letters: Range<Offset>) -> Self {
        Self {
            letters,
            finished: BTreeSet::new(),
            searched: Vec::new(),
            unsearched: Vec::new(),
            period: None,
            claim: None,
        }
    }

    /// Returns the next step. `now` is cluster time.
    pub fn handle(&mut self, now: WallTime, input: RedriveInput) -> RedriveEffect {
        match input {
            RedriveInput::Started(claims) => {
                // Past periods come first, so that a long search does not use up the new one.
                self.searched = claims.periods(&self.letters);
                self.searched.retain(|period| period.until.0 + SKEW_MILLIS < now.0);
                search(self.searched.clone())
            }
            RedriveInput::Searched(copied) => {
                if !is_planted("redrive-ignores-copies") {
                    self.finished.extend(copied);
                }
                match self.period {
                    None => self.begin_period(now),
                    Some(period) => RedriveEffect::Move { except: self.finished.clone(), period },
                }
            }
            RedriveInput::Claimed(id, earlier) => {
                self.claim = Some(id);
                self.unsearched = earlier.periods(&self.letters);
                self.unsearched.retain(|period| !self.searched.contains(period));
                // A redrive that has finished since the letters were read has left no claim.
                RedriveEffect::Check
            }
            RedriveInput::Checked(gone) => {
                self.finished.extend(gone);
                search(std::mem::take(&mut self.unsearched))
            }
            RedriveInput::Interrupted if !is_planted("failed-redrive-drops-claim") => {
                RedriveEffect::Stop
            }
            RedriveInput::Moved | RedriveInput::Interrupted => {
                self.claim.take().map_or(RedriveEffect::Stop, RedriveEffect::Release)
            }
        }
    }

    fn begin_period(&mut self, now: WallTime) -> RedriveEffect {
        let period = Period {
            from: WallTime(now.0.saturating_sub(SKEW_MILLIS)),
            until: WallTime(now.0 + CLAIM_MILLIS),
        };
        self.period = Some(period);
        RedriveEffect::Claim(self.letters.clone(), period)
    }
}

/// Joins overlapping periods, so that no message is read twice.
fn search(mut periods: Vec<Period>) -> RedriveEffect {
    periods.sort_unstable();
    let mut joined: Vec<Period> = Vec::new();
    for period in periods {
        match joined.last_mut() {
            Some(last) if period.from <= last.until => last.until = last.until.max(period.until),
            Some(_) | None => joined.push(period),
        }
    }
    RedriveEffect::Search(joined)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::SettingValue;

    const LETTERS: Range<Offset> = Offset(0)..Offset(9);
    const NOW: WallTime = WallTime(1_000_000);

    fn period(from: u64, until: u64) -> Period {
        Period { from: WallTime(from), until: WallTime(until) }
    }

    #[test]
    fn letters_that_other_redrives_have_copied_or_removed_are_not_copied() {
        let past = period(0, 90_000);
        let current = period(970_000, 1_060_000);
        let mut claims = Claims::default();
        claims.add(ChangeIndex(1), LETTERS, past);
        claims.add(ChangeIndex(2), LETTERS, current);
        claims.add(ChangeIndex(3), Offset(9)..Offset(10), period(200_000, 290_000));
        let except = [Offset(1), Offset(2), Offset(3)].into();
        let steps = [
            (RedriveInput::Started(claims.clone()), RedriveEffect::Search(vec![past])),
            (RedriveInput::Searched([Offset(1)].into()), RedriveEffect::Claim(LETTERS, current)),
            (RedriveInput::Claimed(ChangeIndex(4), claims), RedriveEffect::Check),
            (RedriveInput::Checked([Offset(2)].into()), RedriveEffect::Search(vec![current])),
            (
                RedriveInput::Searched([Offset(3)].into()),
                RedriveEffect::Move { except, period: current },
            ),
            (RedriveInput::Interrupted, RedriveEffect::Stop),
            (RedriveInput::Moved, RedriveEffect::Release(ChangeIndex(4))),
        ];
        let mut redrive = Redrive::new(LETTERS);
        for (input, effect) in steps {
            assert_eq!(redrive.handle(NOW, input), effect);
        }
    }

    #[test]
    fn stored_form_of_claims_is_stable() {
        let mut claims = Claims::default();
        claims.add(ChangeIndex(7), LETTERS, period(2, 3));
        let topic = "t".parse().expect("a valid name");
        let (_, value) = claims.to_update(&topic, 0, crate::level::OLDEST_LEVEL);
        assert_eq!(value, Some(SettingValue::Bytes(vec![1, 1, 1, 7, 0, 9, 2, 3].into())));
    }

    #[test]
    fn merged_claims_last_until_their_letters_are_trimmed() {
        let mut claims = Claims::default();
        for number in 0..10 {
            claims.add(ChangeIndex(number), LETTERS, period(number, number));
        }
        for number in 1..10 {
            claims.release(ChangeIndex(number), LETTERS.start);
        }
        assert_eq!(claims.periods(&LETTERS), [period(0, 2)]);
        claims.release(ChangeIndex(10), LETTERS.end);
        assert!(claims.periods(&LETTERS).is_empty());
    }
}
