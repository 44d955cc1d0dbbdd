//! A one-off query over changes. It keeps the newest version of each key until its input ends, and
//! only then runs its operators, so nothing has to be retracted.

use super::Step;
use super::rows::{Decoded, Rejection, failed};
use crate::streams::decode::InputMessage;
use crate::streams::join::{Side, SourceRow};
use crate::streams::state::Section;
use crate::wire;

/// Whether a one-off query has room for further keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::streams) enum Admission {
    Open,
    /// Only the keys that it already has are followed.
    Closed,
    /// It is closed, and has left out a row.
    Overflowed,
}

/// A row, or the reason why it cannot be decoded. That matters only if no later version follows.
type Held = Result<SourceRow, String>;

impl Step<'_> {
    /// Replaces the version that is kept for a message's key.
    pub(super) fn hold(&mut self, input: &InputMessage, row: Decoded) -> Result<(), Rejection> {
        let key = Section::Input.key(&[&self.identity(input)?]);
        let held: Held = match row {
            Ok(Some(row)) if !self.is_excluded(Side::Left, &row.values) => {
                Ok(SourceRow { message_key: None, ..row })
            }
            Ok(_) => {
                self.state.take(&key);
                return Ok(());
            }
            Err((_, error)) => Err(error),
        };
        if *self.admission == Admission::Open || self.state.get(&key).is_some() {
            self.state.write(key, &held);
        } else {
            *self.admission = Admission::Overflowed;
        }
        Ok(())
    }

    /// Hands one of the kept rows to the operators. Returns whether there was one.
    pub(super) fn release_one(&mut self) -> bool {
        let Some(key) = self.state.first(Section::Input) else { return false };
        if let Some(held) = self.state.take(&key).and_then(|row| wire::decode::<Held>(&row).ok())
            && let Err(error) =
                held.map_err(failed).and_then(|row| self.append(Side::Left, row, None))
        {
            self.reject_values(error, &[]);
        }
        true
    }
}
