//! Settings whose value is a frame of its own, such as the definition of a connector.
//!
//! From feature level 11 the frame has tagged fields, so the names in these types are the format.
//! Names repeat in every item of a list, so a large frame is deflated to keep it within the limit
//! of a setting. Equal values may therefore have different bytes: compare the decoded values.
//!
//! Lower levels write a positional frame, which stays until the setting is written again.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::settings::SettingValue;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::wire::{self, tagged};

/// The size above which a tagged frame is deflated.
const PLAIN_BYTES_MAX: usize = 1 << 10;
/// The first byte of a deflated frame.
const DEFLATED: u8 = 0x82;

/// The envelope of most positional values.
#[derive(Serialize, Deserialize)]
enum Envelope<T> {
    V1(T),
}

impl SettingValue {
    /// Encodes a value for a cluster with this feature level.
    #[must_use]
    pub fn encode(level: u32, value: &impl Serialize) -> Self {
        if level < SAFE_DEFAULTS_LEVEL {
            return Self::encode_bare(level, &Envelope::V1(value));
        }
        Self::encode_bare(level, value)
    }

    /// Decodes a value of [`Self::encode`], at any level. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode<T: DeserializeOwned>(&self) -> Option<T> {
        if matches!(self, Self::Tagged(_)) {
            return self.decode_bare();
        }
        self.decode_bare().map(|Envelope::V1(value)| value)
    }

    /// Like [`Self::encode`], for the settings whose positional form has no envelope.
    pub(crate) fn encode_bare(level: u32, value: &impl Serialize) -> Self {
        let frame = wire::encode_at(level, value);
        if level < SAFE_DEFAULTS_LEVEL {
            Self::Bytes(frame.into())
        } else if frame.len() > PLAIN_BYTES_MAX {
            Self::Tagged([&[DEFLATED], tagged::deflate(&frame).as_slice()].concat().into())
        } else {
            Self::Tagged(frame.into())
        }
    }

    /// Decodes a value of [`Self::encode_bare`].
    pub(crate) fn decode_bare<T: DeserializeOwned>(&self) -> Option<T> {
        match self {
            Self::Bytes(frame) => wire::decode(frame).ok(),
            Self::Tagged(frame) => match frame.strip_prefix(&[DEFLATED]) {
                Some(deflated) => tagged::decode_deflated(deflated).ok(),
                None => tagged::decode(frame).ok(),
            },
            Self::Flag(_) | Self::Number(_) | Self::Text(_) | Self::Layout(_) | Self::Access(_) => {
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::IdHash;
    use crate::level::{OLDEST_LEVEL, Versioned as _};
    use crate::limits::SETTING_BYTES_MAX;
    use crate::tasks::connectors::SourceTable;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        id: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        id: u8,
        #[serde(default, with = "tagged::only")]
        added: u8,
    }

    #[test]
    fn each_level_has_its_bytes() {
        let value = Old { id: 7 };
        let bytes = |bytes: &[u8]| SettingValue::Bytes(bytes.to_vec().into());
        assert_eq!(SettingValue::encode(OLDEST_LEVEL, &value), bytes(&[1, 0, 7]));
        assert_eq!(SettingValue::encode_bare(OLDEST_LEVEL, &value), bytes(&[1, 7]));
        let stored = SettingValue::encode(SAFE_DEFAULTS_LEVEL, &value);
        assert_eq!(stored, SettingValue::Tagged(b"\x80\x81\xa2id\x07".to_vec().into()));
        assert_eq!(stored.level(), SAFE_DEFAULTS_LEVEL);
    }

    #[test]
    fn value_can_gain_a_field() {
        for level in [OLDEST_LEVEL, SAFE_DEFAULTS_LEVEL] {
            let stored = SettingValue::encode(level, &Old { id: 7 });
            assert_eq!(stored.decode::<New>(), Some(New { id: 7, added: 0 }));
        }
        let stored = SettingValue::encode(SAFE_DEFAULTS_LEVEL, &New { id: 7, added: 9 });
        assert_eq!(stored.decode::<New>(), Some(New { id: 7, added: 9 }));
    }

    #[test]
    fn widest_table_still_fits_a_setting() {
        let column = |number: u32| {
            (format!("{:032x}", IdHash::of(&number.to_le_bytes()).0), "bigint".to_owned())
        };
        let table = SourceTable::new((0..1_600).map(column).collect(), Vec::new());
        assert_eq!(table.columns.len(), 1_600);
        assert!(tagged::encode(&table).len() > SETTING_BYTES_MAX);
        let stored = SettingValue::encode(SAFE_DEFAULTS_LEVEL, &table);
        assert!(wire::length(&stored) < wire::length(&table));
        assert_eq!(stored.decode::<SourceTable>(), Some(table));
    }
}
