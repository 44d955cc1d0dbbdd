//! A one-off query over changes. It keeps the newest version of each key until its input ends, and
//! only then runs its operators, so nothing has to be retracted.

use super::Step;
use super::rows::{Decoded, Rejection};
use crate::streams::decode::InputMessage;
use crate::streams::join::{Side, SourceRow};
use crate::streams::results::Reason;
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
/// The reason is text, because it is written to the state.
type LatestVersion = Result<SourceRow, String>;

impl Step<'_> {
    /// Replaces the version that is kept for a message's key.
    pub(super) fn hold(&mut self, input: &InputMessage, row: Decoded) -> Result<(), Rejection> {
        let key = Section::Input.key(&[&self.identity(input)?]);
        let latest: LatestVersion = match row {
            Ok(Some(row)) if !self.is_excluded(Side::Left, &row.values) => {
                Ok(SourceRow { message_key: None, ..row })
            }
            Ok(_) => {
                self.state.take(&key);
                return Ok(());
            }
            Err(rejection) => Err(rejection.error),
        };
        if *self.admission == Admission::Open || self.state.get(&key).is_some() {
            self.state.write(key, &latest);
        } else {
            *self.admission = Admission::Overflowed;
        }
        Ok(())
    }

    /// Hands one of the kept rows to the operators. Returns whether there was one.
    pub(super) fn release_one(&mut self) -> bool {
        let Some(key) = self.state.first(Section::Input) else { return false };
        let latest = self.state.take(&key).and_then(|row| wire::decode::<LatestVersion>(&row).ok());
        let outcome = match latest {
            Some(Ok(row)) => self.append(Side::Left, row, None),
            Some(Err(error)) => {
                Err(Rejection { reason: Reason::Failed, error, exceeds_limit: false })
            }
            None => Ok(()),
        };
        if let Err(rejection) = outcome {
            self.reject_values(rejection, &[]);
        }
        true
    }
}
