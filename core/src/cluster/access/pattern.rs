//! The patterns of topics and groups in a grant.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::name::{Principal, PrincipalKind, text_type};
use crate::cluster::pattern::{BadPattern, TopicPattern};
use crate::mqtt_topic::{MqttTopicError, TopicFilter};

/// The level that stands for the name of the principal.
const PRINCIPAL_LEVEL: &str = "{principal}";
/// The start of a pattern of MQTT topics. No name of a topic or group has a colon.
const MQTT_PREFIX: &str = "mqtt:";
const USER_NAME_LEVEL: &str = "{username}";
const CERTIFICATE_LEVEL: &str = "{certificate}";
const CLIENT_ID_LEVEL: &str = "{client_id}";

/// The reason why a text is not a pattern of MQTT topics.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadMqttPattern {
    /// The text is not a filter.
    #[error(transparent)]
    Filter(#[from] MqttTopicError),
    /// The filter is shared.
    #[error("leave out $share/NAME/; the filter after it covers every share")]
    Shared,
    /// A level has braces, but is no variable.
    #[error(
        "a level with braces must be {PRINCIPAL_LEVEL}, {USER_NAME_LEVEL}, {CERTIFICATE_LEVEL} or \
         {CLIENT_ID_LEVEL}"
    )]
    UnknownVariable,
}

text_type! {
    /// A topic pattern in which a level may also be `{principal}`. That level matches the name of
    /// the principal, unless the name has a dot or is a wildcard. A pattern of MQTT topics is a
    /// filter with the prefix `mqtt:`.
    GrantPattern, stored as "StoredPattern"
}

/// The text of either kind of pattern. [`FromStr`] accepts only those of topics and groups.
#[derive(Deserialize)]
#[serde(transparent)]
struct StoredPattern(String);

impl TryFrom<StoredPattern> for GrantPattern {
    type Error = BadPattern;

    fn try_from(StoredPattern(text): StoredPattern) -> Result<Self, BadPattern> {
        let of_mqtt = text.strip_prefix(MQTT_PREFIX).and_then(|filter| Self::of_mqtt(filter).ok());
        of_mqtt.map_or_else(|| text.parse(), Ok)
    }
}

impl GrantPattern {
    /// Parses a filter of MQTT topics, whose levels may be variables.
    ///
    /// # Errors
    ///
    /// Fails if the filter is invalid or shared, or has an unknown variable.
    pub fn of_mqtt(filter: &str) -> Result<Self, BadMqttPattern> {
        let known = [PRINCIPAL_LEVEL, USER_NAME_LEVEL, CERTIFICATE_LEVEL, CLIENT_ID_LEVEL];
        if filter.parse::<TopicFilter>()?.share_name().is_some() {
            Err(BadMqttPattern::Shared)
        } else if filter.split('/').any(|one| one.contains(['{', '}']) && !known.contains(&one)) {
            Err(BadMqttPattern::UnknownVariable)
        } else {
            Ok(Self(format!("{MQTT_PREFIX}{filter}").into()))
        }
    }

    /// Returns the filter, if this is a pattern of MQTT topics.
    #[must_use]
    pub fn mqtt_filter(&self) -> Option<&str> {
        self.0.strip_prefix(MQTT_PREFIX)
    }

    /// Returns whether this matches every MQTT topic that `requested` can match, which is a name
    /// or a filter. A variable matches one level, so a value with `/`, `+` or `#` matches none.
    pub(super) fn covers_mqtt(&self, requested: &str, principal: &Principal, client: &str) -> bool {
        let Some(filter) = self.mqtt_filter() else { return false };
        let mut levels = requested.split('/');
        let has_certificate = principal.kind() == PrincipalKind::Certificate;
        // A client id of `$SYS` must not reach those topics.
        if requested.starts_with('$') != filter.starts_with('$') {
            return false;
        }
        for granted in filter.split('/') {
            if granted == "#" {
                return true;
            }
            let Some(level) = levels.next().filter(|level| *level != "#") else { return false };
            let is_own = |name: &str| level == name && level != "+";
            let is_covered = match granted {
                "+" => true,
                PRINCIPAL_LEVEL => is_own(principal.name()),
                USER_NAME_LEVEL => !has_certificate && is_own(principal.name()),
                CERTIFICATE_LEVEL => has_certificate && is_own(principal.name()),
                CLIENT_ID_LEVEL => is_own(client),
                literal => literal == level,
            };
            if !is_covered {
                return false;
            }
        }
        levels.next().is_none()
    }

    /// Returns whether this matches every name that `requested` can ever match. `requested` is a
    /// name or a valid topic pattern.
    #[must_use]
    pub fn covers(&self, requested: &str, principal_name: &str) -> bool {
        if self.mqtt_filter().is_some() {
            return false;
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[test]
    fn mqtt_pattern_covers_only_the_clients_own_names() {
        for (pattern, principal, client, requested, is_covered) in [
            ("d/{username}/#", "user:ann", "c", "d/ann", true),
            ("d/{username}/#", "token:ann", "c", "d/ann/+/x", true),
            ("d/{username}/#", "user:ann", "c", "d/bob/x", false),
            ("d/{username}/#", "user:ann", "c", "d/+/x", false),
            ("d/{username}/#", "user:ann", "c", "#", false),
            ("d/{username}", "cert:ann", "c", "d/ann", false),
            ("d/{certificate}", "cert:a.example", "c", "d/a.example", true),
            ("d/{certificate}", "user:ann", "c", "d/ann", false),
            ("d/{client_id}", "user:ann", "c", "d/c", true),
            ("d/{client_id}", "user:ann", "+", "d/+", false),
            ("d/{client_id}", "user:ann", "#", "d/#", false),
            ("d/{client_id}/#", "user:ann", "c/e", "d/c/e", false),
            ("{client_id}/#", "user:ann", "$SYS", "$SYS/#", false),
            ("+/+", "user:ann", "c", "d/#", false),
            ("#", "user:ann", "c", "$SYS/x", false),
            ("$SYS/#", "user:ann", "c", "$SYS/x", true),
        ] {
            let granted = GrantPattern::of_mqtt(pattern).expect("a valid pattern");
            let principal = principal.parse().expect("a valid principal");
            let found = granted.covers_mqtt(requested, &principal, client);
            assert_eq!(found, is_covered, "{pattern} {principal} {client} {requested}");
        }
    }

    #[test]
    fn mqtt_pattern_is_stored_but_is_no_topic_pattern() {
        let granted = GrantPattern::of_mqtt("a.>").expect("a valid pattern");
        assert_eq!(wire::decode(&wire::encode(&granted)), Ok(granted.clone()));
        assert!(granted.as_str().parse::<GrantPattern>().is_err());
        assert!(!granted.covers("mqtt:a.b", "ann"));
        for text in ["", "a/#/b", "$share/g/a", "a/{user}", "a/x{username}"] {
            assert!(GrantPattern::of_mqtt(text).is_err(), "{text}");
        }
    }
}
