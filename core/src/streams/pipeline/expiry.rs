//! The option `state_ttl`, which forgets a key that has had no input for some time.
//!
//! Each key has two rows in the state: a deadline, which is found by the key, and a timer, which is
//! sorted by time. Input rewrites only the deadline, because moving the timer would change two more
//! rows. When the timer is due, it either moves to the current deadline, or the key expires.
//!
//! An expired group can have more distinct values than one step may delete. A cursor in
//! `Section::Purge` removes them one at a time.

use serde::{Deserialize, Serialize};

use super::Step;
use crate::streams::results::ResultRow;
use crate::streams::state::{Section, time_key};
use crate::streams::value::Value;

/// The state that expires with a key. A plan has only one kind. This is a stored form: append new
/// variants at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Subject {
    /// A row of a changing input, with its effects.
    Input,
    /// The row of a table with this key.
    Row(Option<Vec<Value>>),
    /// The group with these keys, and its row.
    Group(Vec<Value>),
    /// A key of `DISTINCT`, and in a table the row with this key.
    Seen(Option<Vec<Value>>),
}

impl Step<'_> {
    /// Restarts the time to live of a key, if the plan has one.
    pub(super) fn touch(&mut self, describe: impl FnOnce() -> (Vec<u8>, Subject)) {
        let Some(ttl) = self.root.state_ttl else { return };
        let (key, subject) = describe();
        let deadline = self.now.saturating_add(ttl);
        let deadline_key = Section::Deadline.key(&[&key]);
        if self.state.get(&deadline_key).is_none() {
            self.state.write(Section::Expiry.key(&[&time_key(deadline), &key]), &subject);
        }
        self.state.write(deadline_key, &deadline);
    }

    /// Handles one timer, or removes one value of an expired group. Returns whether any was due.
    pub(super) fn expire_one(&mut self) -> bool {
        if self.root.state_ttl.is_none() {
            return false;
        }
        if self.purge_one() {
            return true;
        }
        let Some((_, timer)) = self.state.due(Section::Expiry, self.now) else { return false };
        // The timer's key is the section's byte, the due time, and then the key that expires.
        let key = &timer[1 + size_of::<i64>()..];
        let subject = self.state.take(&timer);
        let deadline_key = Section::Deadline.key(&[key]);
        let subject = subject.unwrap_or_default();
        if let Some(deadline) = self.state.read::<i64>(&deadline_key).filter(|at| *at > self.now) {
            self.state.put(Section::Expiry.key(&[&time_key(deadline), key]), subject);
            return true;
        }
        self.state.delete(&deadline_key);
        if let Some(subject) = self.state.decode(&subject) {
            self.expire(key, subject);
        }
        true
    }

    fn expire(&mut self, key: &[u8], subject: Subject) {
        match subject {
            Subject::Input => self.forget_input(key),
            Subject::Row(values) => self.delete_row(values),
            Subject::Seen(values) => {
                self.state.delete(&Section::Seen.key(&[key]));
                self.delete_row(values);
            }
            Subject::Group(values) => {
                self.flush();
                self.delete_row(Some(values.into_iter().map(Value::into_plain).collect()));
                let prefix = self.groups.forget(key, &mut self.state);
                if let Some((first, _)) = self.state.seek(&prefix, &[]) {
                    self.state.put(Section::Purge.key(&[&prefix]), first);
                }
            }
        }
    }

    fn delete_row(&mut self, key: Option<Vec<Value>>) {
        if self.mode.is_table() {
            self.publish(ResultRow { key, ..ResultRow::default() });
        }
    }

    fn purge_one(&mut self) -> bool {
        let Some(entry) = self.state.first(Section::Purge) else { return false };
        let from = self.state.take(&entry).unwrap_or_default();
        if let Some((key, _)) = self.state.seek(&entry[1..], &from) {
            self.state.delete(&key);
            self.state.put(entry, key);
        }
        true
    }
}
