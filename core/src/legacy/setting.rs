//! The positional form of the settings that travel between clusters, with a mirrored or restored
//! topic. The receiving cluster may still be at feature level 10.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::broker::redrive::Claims;
use crate::cluster::dead_letter_route::Ownership;
use crate::cluster::group::GroupConfig;
use crate::cluster::metadata::{RestoreAborts, RestoreCut, SettingValue};
use crate::ids::SettingName;
use crate::level::OLDEST_LEVEL;
use crate::streams::RowType;
use crate::tasks::connectors::SourceTable;

impl SettingValue {
    /// Returns the value of a topic's or group's setting without tagged fields. Returns `None` if
    /// that setting has no such form.
    #[must_use]
    pub fn to_positional(&self, name: &SettingName) -> Option<Self> {
        if !matches!(self, Self::Tagged(_)) {
            return Some(self.clone());
        }
        match name.as_str() {
            "group" => bare::<GroupConfig>(self),
            "dead_letter.owner" => bare::<Ownership>(self),
            "sql.columns" => bare::<RowType>(self),
            "source.table" => enveloped::<SourceTable>(self),
            "restore.cut" => enveloped::<RestoreCut>(self),
            "restore.aborts" => enveloped::<RestoreAborts>(self),
            other if other.starts_with("redriving.") => bare::<Claims>(self),
            _ => None,
        }
    }
}

fn bare<T: Serialize + DeserializeOwned>(value: &SettingValue) -> Option<SettingValue> {
    Some(SettingValue::encode_bare(OLDEST_LEVEL, &value.decode_bare::<T>()?))
}

fn enveloped<T: Serialize + DeserializeOwned>(value: &SettingValue) -> Option<SettingValue> {
    Some(SettingValue::encode(OLDEST_LEVEL, &value.decode::<T>()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::log::Period;
    use crate::cluster::metadata::SettingUpdate;
    use crate::ids::{ChangeIndex, Offset, TopicName};
    use crate::level::SAFE_DEFAULTS_LEVEL;
    use crate::streams::{DataType, Field};
    use crate::time::WallTime;

    fn topic() -> TopicName {
        "t".parse().expect("a valid name")
    }

    fn updates(level: u32) -> [SettingUpdate; 3] {
        let row_type = RowType::new(vec![Field::new("id", DataType::Decimal(None))], true);
        let table = SourceTable::new(vec![("id".to_owned(), "bigint".to_owned())], Vec::new());
        let mut claims = Claims::default();
        let period = Period { from: WallTime(2), until: WallTime(3) };
        claims.add(ChangeIndex(7), Offset(0)..Offset(9), period);
        [
            RowType::setting(&topic(), Some(&row_type), level),
            table.to_update(&topic(), level),
            claims.to_update(&topic(), 0, level),
        ]
    }

    #[test]
    fn tagged_settings_convert_to_those_of_the_old_level() {
        let pairs = updates(SAFE_DEFAULTS_LEVEL).into_iter().zip(updates(OLDEST_LEVEL));
        for ((key, new), (_, old)) in pairs {
            assert_ne!(new, old, "{key:?}");
            assert_eq!(new.and_then(|value| value.to_positional(&key.name)), old, "{key:?}");
        }
        let (key, cut) = RestoreCut { until: WallTime(5), ends: Vec::new() }.to_setting(&topic());
        let released = SettingValue::Bytes(vec![1, 0, 5, 0].into());
        assert_eq!(cut.to_positional(&key.name), Some(released));
    }
}
