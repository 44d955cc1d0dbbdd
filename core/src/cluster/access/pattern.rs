//! The patterns of topics and groups in a grant.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::name::text_type;
use crate::cluster::pattern::{BadPattern, TopicPattern};

/// The level that stands for the name of the principal.
const PRINCIPAL_LEVEL: &str = "{principal}";

text_type! {
    /// A topic pattern in which a level may also be `{principal}`. That level matches the name of
    /// the principal, unless the name has a dot or is a wildcard.
    GrantPattern
}

impl GrantPattern {
    /// Returns whether this matches every name that `requested` can ever match. `requested` is a
    /// name or a valid topic pattern.
    #[must_use]
    pub fn covers(&self, requested: &str, principal_name: &str) -> bool {
        let mut levels = requested.split('.');
        for granted in self.0.split('.') {
            let Some(level) = levels.next() else { return false };
            let is_covered = match granted {
                ">" => return true,
                "*" => level != ">",
                PRINCIPAL_LEVEL => level == principal_name && level != "*" && level != ">",
                literal => literal == level,
            };
            if !is_covered {
                return false;
            }
        }
        levels.next().is_none()
    }

    /// Like [`covers`](Self::covers), for topics: a system topic must have its first level spelled
    /// out.
    #[must_use]
    pub fn covers_topics(&self, requested: &str, principal_name: &str) -> bool {
        requested.starts_with('_') == self.0.starts_with('_')
            && self.covers(requested, principal_name)
    }
}

impl FromStr for GrantPattern {
    type Err = BadPattern;

    fn from_str(text: &str) -> Result<Self, BadPattern> {
        let levels =
            text.split('.').map(|level| if level == PRINCIPAL_LEVEL { "x" } else { level });
        let _: TopicPattern = levels.collect::<Vec<_>>().join(".").parse()?;
        Ok(Self(text.into()))
    }
}
