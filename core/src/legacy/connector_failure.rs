//! The positional form of a [`ConnectorFailure`], which feature level 10 stores and sends. It has
//! no field for a [`Gap`], so the remedy at the end of its message tells the kind.

use serde::{Deserialize, Deserializer};

use crate::tasks::connectors::{ConnectorFailure, Gap};

impl Gap {
    /// Returns the end of the message that reports the gap. It must not be reworded.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::AllTables => {
                "; resume the connector to accept the loss and start all tables anew"
            }
            Self::SomeTables => {
                "; resume the connector to accept the loss and start the table anew"
            }
        }
    }
}

impl ConnectorFailure {
    /// Reads a failure, and takes the gap of a positional one from its message.
    pub(crate) fn deserialize_with_gap<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Self>, D::Error> {
        let is_positional = !from.is_human_readable();
        let mut read = Option::<Self>::deserialize(from)?;
        if is_positional && let Some(failure) = &mut read {
            let gaps = [Gap::AllTables, Gap::SomeTables];
            failure.gap = gaps.into_iter().find(|gap| failure.message.ends_with(gap.remedy()));
        }
        Ok(read)
    }
}
