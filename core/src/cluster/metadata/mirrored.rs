//! A mirror's changes of consumers, which must not apply after its promotion (rule F14a).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Change, Settings, View, WriteMode};
use crate::error::{AppendError, Refused};
use crate::wire;

/// A change together with the token of the mirror that requested it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MirroredChange {
    pub(in crate::cluster) token: u64,
    /// The encoded change. With a `Box<Change>`, deep nesting would overflow the decoder's stack.
    frame: Bytes,
}

impl MirroredChange {
    /// Returns the wrapped change; `None` if it is malformed, or is itself wrapped.
    pub(in crate::cluster) fn open(&self) -> Option<Change> {
        let change: Change = wire::decode_any(&self.frame).ok()?;
        if matches!(change, Change::Mirrored(_)) { None } else { Some(change) }
    }

    pub(super) fn is_tagged(&self) -> bool {
        wire::tagged::is_tagged(&self.frame)
    }
}

impl Change {
    /// Makes this change conditional on a mirror's token, if there is one.
    pub(in crate::cluster) fn fenced_by(self, mirror: Option<u64>, level: u32) -> Self {
        let Some(token) = mirror else { return self };
        Self::Mirrored(MirroredChange { token, frame: wire::encode_at(level, &self).into() })
    }
}

impl View {
    pub(super) fn execute_mirrored(&mut self, mirrored: &MirroredChange) {
        if self.settings.mirror_error(mirrored.token).is_none()
            && let Some(change) = mirrored.open()
        {
            self.execute(&change);
        }
    }
}

impl Settings {
    /// Returns an error if no topic follows the mirror. A promotion takes the token from all of the
    /// mirror's topics in one change.
    pub(in crate::cluster) fn mirror_error(&self, token: u64) -> Option<Refused> {
        let is_followed = self.write_modes.values().any(|mode| *mode == WriteMode::Mirror(token));
        if is_followed { None } else { Some(Refused::Append(AppendError::NotMirrored)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::level::Versioned as _;

    #[test]
    fn mirrored_change_has_its_bytes() {
        let change = Change::Set { updates: Vec::new() }.fenced_by(Some(7), 10);
        let frame: [u8; 7] = [1, 36, 7, 3, 1, 21, 0];
        assert_eq!(wire::encode(&change), frame);
        assert_eq!(wire::decode::<Change>(&frame), Ok(change));
    }

    #[test]
    fn wrapped_change_is_tagged_from_level_11() {
        let inner = Change::Set { updates: Vec::new() };
        let change = inner.clone().fenced_by(Some(7), 11);
        assert_eq!(change.level(), 11);
        let read = wire::tagged::decode(&wire::tagged::encode(&change));
        let Ok(Change::Mirrored(mirrored)) = read else { panic!("{read:?}") };
        assert_eq!(mirrored.open(), Some(inner));
    }

    #[test]
    fn nested_change_is_not_opened() {
        let inner = Change::Set { updates: Vec::new() }.fenced_by(Some(7), 10);
        let nested = MirroredChange { token: 7, frame: wire::encode(&inner).into() };
        assert_eq!(nested.open(), None);
    }
}
