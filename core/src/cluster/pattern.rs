//! Topic patterns, which select the topics of a subscription by exact name or with wildcards.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{BadName, NAME_BYTES_MAX, TopicName, text_conversions};

/// A topic name in which `*` matches any one level and a final `>` matches one or more levels.
///
/// A pattern that starts with a wildcard does not match system topics. To match those, spell out
/// their first level. No pattern matches an internal topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicPattern(Arc<str>);

/// The reason why a string is not a valid topic pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadPattern {
    /// The literal part is not a valid topic name.
    #[error(transparent)]
    Name(#[from] BadName),
    /// A wildcard shares a level with other characters, or `>` is not the last level.
    #[error("'*' must be a whole level and '>' the whole last level, as in 'a.*.c' and 'a.>'")]
    Wildcard,
}

impl TopicPattern {
    /// Returns the topic name if the pattern has no wildcard.
    #[must_use]
    pub fn plain(&self) -> Option<TopicName> {
        TopicName::parse_any(&self.0).ok()
    }

    /// Returns whether the pattern matches `topic`.
    #[must_use]
    pub fn matches(&self, topic: &TopicName) -> bool {
        if topic.is_internal() || topic.is_system() && self.0.starts_with(['*', '>']) {
            return false;
        }
        let mut levels = topic.as_str().split('.');
        for wanted in self.0.split('.') {
            let Some(level) = levels.next() else { return false };
            match wanted {
                ">" => return true,
                "*" => {}
                name if name == level => {}
                _other => return false,
            }
        }
        levels.next().is_none()
    }
}

impl FromStr for TopicPattern {
    type Err = BadPattern;

    fn from_str(text: &str) -> Result<Self, BadPattern> {
        if text.len() > NAME_BYTES_MAX {
            return Err(BadName::Length.into());
        }
        let levels = text.split('.').count();
        let mut plain = Vec::with_capacity(levels);
        for (at, level) in text.split('.').enumerate() {
            match level {
                "*" => plain.push("x"),
                ">" if at + 1 == levels => plain.push("x"),
                name if name.contains(['*', '>']) => return Err(BadPattern::Wildcard),
                name => plain.push(name),
            }
        }
        let _: TopicName = plain.join(".").parse()?;
        Ok(Self(text.into()))
    }
}

impl From<TopicName> for TopicPattern {
    fn from(name: TopicName) -> Self {
        Self(name.as_str().into())
    }
}

text_conversions!(TopicPattern, decoded by decode);

/// Decodes a stored pattern, which may also be the name of a topic with an empty level.
fn decode(text: &str) -> Result<TopicPattern, BadPattern> {
    TopicName::parse_any(text).map(TopicPattern::from).or_else(|_| text.parse())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, topic: &str) -> bool {
        let pattern: TopicPattern = pattern.parse().expect("valid pattern");
        pattern.matches(&topic.parse().expect("valid topic name"))
    }

    #[test]
    fn star_matches_one_level_and_arrow_matches_the_rest() {
        assert!(matches("orders", "orders") && !matches("orders", "orders.eu"));
        assert!(matches("orders.*", "orders.eu") && !matches("orders.*", "orders"));
        assert!(matches("*.paid", "orders.paid") && !matches("orders.*", "orders.eu.paid"));
        assert!(matches("orders.>", "orders.eu.paid") && !matches("orders.>", "orders"));
        assert!(matches(">", "a") && matches("*.b.>", "a.b.c"));
    }

    #[test]
    fn leading_wildcard_does_not_match_system_topics() {
        assert!(!matches(">", "_dead.orders") && !matches("*.orders", "_dead.orders"));
        assert!(matches("_dead.>", "_dead.orders") && !matches("_sys.>", "_sys.groups"));
    }

    #[test]
    fn name_with_an_empty_level_is_decoded_and_matched() {
        let topic = TopicName::parse_any("db..orders").expect("Kafka accepts the name");
        for text in ["db..orders", "db.*.orders", "db.>"] {
            let pattern = TopicPattern::try_from(text.to_owned()).expect("a stored pattern");
            assert!(pattern.matches(&topic), "{text}");
        }
        assert_eq!(TopicPattern::from(topic.clone()).plain(), Some(topic));
    }

    #[test]
    fn wildcards_must_be_whole_levels() {
        for (bad, why) in [
            ("a*", BadPattern::Wildcard),
            (">.a", BadPattern::Wildcard),
            ("a.>b", BadPattern::Wildcard),
            ("", BadName::EmptyLevel.into()),
            ("a..*", BadName::EmptyLevel.into()),
            ("a b.*", BadName::Character.into()),
        ] {
            let found = bad.parse::<TopicPattern>();
            assert!(found == Err(why) || bad.is_empty() && found.is_err(), "{bad:?}: {found:?}");
        }
        let plain: TopicPattern = "a.b".parse().expect("valid pattern");
        assert_eq!(plain.plain().map(|name| name.to_string()), Some("a.b".to_owned()));
        assert_eq!("a.*".parse::<TopicPattern>().expect("valid pattern").plain(), None);
    }
}
