//! The description of the table whose changes a source writes to a topic.

use serde::{Deserialize, Serialize};

use crate::cluster::metadata::{SettingUpdate, SettingValue, View, source_table_key};
use crate::ids::TopicName;
use crate::limits::SETTING_BYTES_MAX;
use crate::wire;

/// The maximum size of a description, which leaves room for the setting's key.
const DESCRIPTION_BYTES_MAX: usize = SETTING_BYTES_MAX - 1_024;

/// The table behind a change stream. This is a stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceTable {
    /// The published columns, or none if they are not known.
    pub columns: Vec<SourceColumn>,
    /// The names of the columns of the primary key, in the key's order.
    pub key: Vec<String>,
    /// Whether rows of the snapshot have yet to reach the topic.
    pub is_loading: bool,
}

/// A column of a [`SourceTable`]. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SourceColumn {
    /// The name of the column, and of its field in a payload.
    pub name: String,
    /// The type as PostgreSQL writes it, such as `numeric(10,2)`. A domain has its base type.
    /// An enum is `enum`, a space and the JSON array of its labels, unless those are too long.
    pub sql_type: String,
}

impl SourceTable {
    /// Describes a table by the name and type of each column. Columns that would not fit a
    /// setting count as unknown.
    #[must_use]
    pub fn new(columns: Vec<(String, String)>, key: Vec<String>) -> Self {
        let columns = columns.into_iter().map(|(name, sql_type)| SourceColumn { name, sql_type });
        let mut table = Self { columns: columns.collect(), key, is_loading: false };
        if wire::length(&table) > DESCRIPTION_BYTES_MAX {
            table.columns.clear();
        }
        table
    }

    /// Returns the description of a topic, if a source writes or wrote it.
    #[must_use]
    pub fn find(view: &View, topic: &TopicName) -> Option<Self> {
        view.settings.get(&source_table_key(topic))?.decode()
    }

    /// Returns the write that stores this description for a topic.
    #[must_use]
    pub fn to_update(&self, topic: &TopicName, level: u32) -> SettingUpdate {
        (source_table_key(topic), Some(SettingValue::encode(level, self)))
    }
}
