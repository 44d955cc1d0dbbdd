//! MQTT topic names and topic filters (MQTT 5, sections 4.7 and 4.8.2).

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{IdHash, SubscriptionId, text_conversions};

/// The maximum length of an MQTT topic or filter in bytes. It fits in the key of a task's row.
pub const TOPIC_BYTES_MAX: usize = 960;
/// The maximum number of levels in an MQTT topic or filter.
pub const TOPIC_LEVELS_MAX: usize = 64;

/// The header that holds a Message Expiry Interval, in seconds.
pub(crate) const EXPIRY: &str = "mqtt-message-expiry";
/// The header that holds the retain flag.
pub(crate) const RETAIN: &str = "mqtt-retain";

const SHARE_PREFIX: &str = "$share/";
/// The maximum number of characters of a share name that appear in its subscription's id.
const SHARE_ID_CHARS_MAX: usize = 64;

/// The reason why a text is not an MQTT topic or filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MqttTopicError {
    /// The text is empty or too long.
    #[error("an MQTT topic or filter must have 1 to {TOPIC_BYTES_MAX} bytes")]
    Length,
    /// The text has too many levels.
    #[error("an MQTT topic or filter may have at most {TOPIC_LEVELS_MAX} levels")]
    Levels,
    /// The text contains U+0000.
    #[error("an MQTT topic or filter must not contain a null character")]
    NullCharacter,
    /// A topic contains a wildcard.
    #[error("an MQTT topic must not contain '+' or '#'")]
    WildcardInTopic,
    /// A wildcard is not a whole level, or `#` is not the last one.
    #[error("'+' and '#' must each be a whole level, and '#' must be the last")]
    MisplacedWildcard,
    /// A shared filter is malformed.
    #[error("a shared filter has the form $share/NAME/FILTER, without wildcards in NAME")]
    Share,
}

/// The topic of an MQTT message. Levels may be empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MqttTopic(Arc<str>);

/// An MQTT topic filter, which may be shared: `$share/NAME/FILTER`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicFilter(String);

text_conversions!(MqttTopic);
text_conversions!(TopicFilter);

impl FromStr for MqttTopic {
    type Err = MqttTopicError;

    fn from_str(text: &str) -> Result<Self, MqttTopicError> {
        check_topic(text).map(|()| Self(text.into()))
    }
}

impl FromStr for TopicFilter {
    type Err = MqttTopicError;

    fn from_str(text: &str) -> Result<Self, MqttTopicError> {
        check_text(text)?;
        if let Some(rest) = text.strip_prefix(SHARE_PREFIX) {
            let (name, pattern) = rest.split_once('/').ok_or(MqttTopicError::Share)?;
            if name.is_empty() || has_wildcard(name) || pattern.is_empty() {
                return Err(MqttTopicError::Share);
            }
        }
        let is_valid = |level: &str| level == "+" || !has_wildcard(level);
        let mut levels = text.rsplit('/');
        if levels.next().is_some_and(|last| last == "#" || is_valid(last)) && levels.all(is_valid) {
            Ok(Self(text.into()))
        } else {
            Err(MqttTopicError::MisplacedWildcard)
        }
    }
}

impl TopicFilter {
    /// The share name, if the filter is shared.
    #[must_use]
    pub fn share_name(&self) -> Option<&str> {
        self.split_share().map(|(name, _)| name)
    }

    /// The filter without `$share/NAME/`.
    #[must_use]
    pub fn pattern(&self) -> &str {
        self.split_share().map_or(self.as_str(), |(_, pattern)| pattern)
    }

    /// Whether the filter matches a topic. A leading wildcard does not match a leading `$`.
    #[must_use]
    pub fn matches(&self, topic: &MqttTopic) -> bool {
        self.matches_text(topic.as_str())
    }

    /// Whether a message key is an MQTT topic that the filter matches.
    #[must_use]
    pub fn matches_key(&self, key: &[u8]) -> bool {
        std::str::from_utf8(key).is_ok_and(|key| self.matches_text(key) && check_topic(key).is_ok())
    }

    /// Whether the filter matches every topic that `other` matches.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let outer = self.pattern();
        let inner = other.pattern();
        // A leading wildcard does not match a leading `$`.
        if outer.starts_with('$') != inner.starts_with('$') {
            return false;
        }
        let mut outer = outer.split('/');
        let mut inner = inner.split('/');
        loop {
            match (outer.next(), inner.next()) {
                (Some("#"), _) | (None, None) => return true,
                (Some(wide), Some(narrow)) if narrow != "#" && (wide == "+" || wide == narrow) => {}
                _ => return false,
            }
        }
    }

    /// A text with which every matching topic starts.
    #[must_use]
    pub fn literal_prefix(&self) -> &str {
        let pattern = self.pattern();
        let literal = &pattern[..pattern.find(['+', '#']).unwrap_or(pattern.len())];
        // `a/#` also matches `a`.
        literal.strip_suffix('/').unwrap_or(literal)
    }

    /// The id of the Sprawl subscription that serves a shared filter; `None` for any other filter.
    #[must_use]
    pub fn shared_subscription_id(&self) -> Option<SubscriptionId> {
        let readable =
            |one: char| if one.is_ascii_alphanumeric() || one == '-' { one } else { '_' };
        let name: String =
            self.share_name()?.chars().take(SHARE_ID_CHARS_MAX).map(readable).collect();
        let hash = IdHash::of(self.0.as_bytes()).slot();
        format!("mqtt-share.{name}.{hash:016x}").parse().ok()
    }

    /// The text, for the size limit of a subscription's filter.
    pub(crate) fn text(&self) -> &String {
        &self.0
    }

    fn split_share(&self) -> Option<(&str, &str)> {
        self.0.strip_prefix(SHARE_PREFIX)?.split_once('/')
    }

    fn matches_text(&self, topic: &str) -> bool {
        let pattern = self.pattern();
        if topic.starts_with('$') && pattern.starts_with(['+', '#']) {
            return false;
        }
        let mut levels = topic.split('/');
        for wanted in pattern.split('/') {
            if wanted == "#" {
                return true;
            }
            if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
                return false;
            }
        }
        levels.next().is_none()
    }
}

/// Returns the time to live that a message's headers give it for MQTT subscribers.
#[must_use]
pub fn message_expiry(headers: &[(String, String)]) -> Option<Duration> {
    let (_, value) = headers.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(EXPIRY))?;
    let secs: u32 = value.parse().ok()?;
    Some(Duration::from_secs(secs.into()).max(Duration::from_millis(1)))
}

/// Returns whether a message's headers make it a retained message.
#[must_use]
pub fn has_retain_flag(headers: &[(String, Option<Bytes>)]) -> bool {
    let header = headers.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(RETAIN));
    header.is_some_and(|(_, value)| matches!(value.as_deref(), Some(b"1" | b"true")))
}

/// Returns whether a receiver may close its connection on a string with this character: a control
/// character or a noncharacter (MQTT 5, section 1.5.4).
#[must_use]
pub fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xfdd0..=0xfdef).contains(&code) || code & 0xfffe == 0xfffe
}

/// Returns whether a text has no [disallowed](is_disallowed) character.
///
/// Parsing a topic or a filter does not check this, because stored ones may have such characters.
#[must_use]
pub fn is_well_formed(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~')) || !text.contains(is_disallowed)
}

fn check_topic(text: &str) -> Result<(), MqttTopicError> {
    check_text(text)?;
    if has_wildcard(text) { Err(MqttTopicError::WildcardInTopic) } else { Ok(()) }
}

/// Checks the rules that topics and filters share.
fn check_text(text: &str) -> Result<(), MqttTopicError> {
    if text.is_empty() || text.len() > TOPIC_BYTES_MAX {
        Err(MqttTopicError::Length)
    } else if text.contains('\0') {
        Err(MqttTopicError::NullCharacter)
    } else if text.split('/').count() > TOPIC_LEVELS_MAX {
        Err(MqttTopicError::Levels)
    } else {
        Ok(())
    }
}

fn has_wildcard(text: &str) -> bool {
    text.contains(['+', '#'])
}
