//! The flags of a topic that make it drop messages, where a forgotten unit loses data.

use serde_json::Value;

use crate::{output, values};

/// The number of seconds or bytes from which a missing unit is taken to be intended.
const PLAUSIBLE_MIN: f64 = 1_000.0;

/// A limit on the age or the size of a topic's messages.
#[derive(Clone, Debug)]
pub(crate) struct TopicLimit {
    pub(crate) value: Value,
    /// The explanation of a small number that was given without a unit.
    assumption: Option<String>,
}

impl TopicLimit {
    /// Parses a duration, or `none`.
    pub(crate) fn age(given: &str) -> anyhow::Result<Self> {
        let assumption = bare_number(given).map(|number| match number {
            "0" => "0 means 0 seconds; for no limit, write none".to_owned(),
            _ => format!("{number} means {number} seconds; for days, write {number}d"),
        });
        Ok(Self { value: values::seconds_or_none(given)?, assumption })
    }

    /// Parses a size, or `none`.
    pub(crate) fn size(given: &str) -> anyhow::Result<Self> {
        let assumption = bare_number(given)
            .map(|number| format!("{number} means {number} bytes; other units are MiB and GiB"));
        Ok(Self { value: values::bytes_or_none(given)?, assumption })
    }

    /// Names the unit on standard error if `flag` was given without one. Returns whether it was.
    pub(crate) fn explain(&self, flag: &str) -> bool {
        if let Some(assumption) = &self.assumption {
            output::warn(&format!("{flag} {assumption}"));
        }
        self.assumption.is_some()
    }
}

fn bare_number(given: &str) -> Option<&str> {
    let given = given.trim();
    given.parse::<f64>().is_ok_and(|number| number < PLAUSIBLE_MIN).then_some(given)
}
