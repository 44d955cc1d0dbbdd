//! The JSON format of subscription filters: `{"key": …, "headers": {"name": …}}`, where `…` is a
//! string, a list of strings, `{"prefix": "…"}`, `{"exists": true}` or `{"mqtt": "a/+"}`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use sprawl_core::cluster::subscription;
use sprawl_core::cluster::subscription::FILTER_TEXTS_MAX;
use sprawl_core::mqtt_topic::MqttTopicError;
use utoipa::ToSchema;

use crate::api::codec::bounded_list;

/// The accepted forms of a condition, for error messages.
const CONDITION_FORMS: &str =
    r#"a string, a list of strings, {"prefix": "…"}, {"exists": true} or {"mqtt": "a/+"}"#;

/// A subscription filter. A message is delivered only if it meets every condition.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Filter {
    /// Condition on the message key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<Test>,
    /// Conditions on headers, by header name. Names are case-insensitive.
    #[serde(
        default,
        deserialize_with = "header_conditions",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    headers: BTreeMap<String, Test>,
}

/// A condition on a key or a header value.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(untagged, deny_unknown_fields)]
enum Test {
    /// The value equals this string.
    Is(String),
    /// The value equals one of these strings.
    OneOf(Vec<String>),
    /// The value starts with a prefix.
    #[schema(max_properties = 1)]
    Prefix {
        /// The required prefix.
        prefix: String,
    },
    /// The value is present, or absent.
    #[schema(max_properties = 1)]
    Exists {
        /// `true` if the value must be present, `false` if it must be absent.
        exists: bool,
    },
    /// The value is an MQTT topic that a topic filter matches.
    #[schema(max_properties = 1)]
    Mqtt {
        /// The MQTT topic filter, such as `sensors/+/temperature`.
        mqtt: String,
    },
}

// Not derived: an untagged enum buffers its whole input before it looks at it.
impl<'de> Deserialize<'de> for Test {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(TestVisitor)
    }
}

struct TestVisitor;

impl<'de> Visitor<'de> for TestVisitor {
    type Value = Test;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CONDITION_FORMS)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Test, E> {
        Ok(Test::Is(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Test, A::Error> {
        bounded_list::read(list, FILTER_TEXTS_MAX).map(Test::OneOf)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Test, A::Error> {
        let test = match map.next_key::<String>()?.as_deref() {
            Some("prefix") => Test::Prefix { prefix: map.next_value()? },
            Some("exists") => Test::Exists { exists: map.next_value()? },
            Some("mqtt") => Test::Mqtt { mqtt: map.next_value()? },
            Some(_) | None => return Err(Error::custom(CONDITION_FORMS)),
        };
        match map.next_key::<IgnoredAny>()? {
            Some(_) => Err(Error::custom(CONDITION_FORMS)),
            None => Ok(test),
        }
    }
}

/// Deserializes the header conditions of a filter. Keeps at most one more than the limit, which
/// bounds memory and still lets the service reject the filter.
fn header_conditions<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, Test>, D::Error> {
    from.deserialize_map(HeadersVisitor)
}

struct HeadersVisitor;

impl<'de> Visitor<'de> for HeadersVisitor {
    type Value = BTreeMap<String, Test>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object with a condition for each header name")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut tests = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            if tests.contains_key(&name) {
                let why = format!("header '{name}' appears twice; write its values as one list");
                return Err(Error::custom(why));
            }
            tests.insert(name, map.next_value()?);
            if tests.len() > FILTER_TEXTS_MAX {
                IgnoredAny.visit_map(map)?;
                break;
            }
        }
        Ok(tests)
    }
}

impl Filter {
    /// Converts a filter to its JSON format. Returns `None` if it matches every message.
    pub(crate) fn of(filter: &subscription::Filter) -> Option<Self> {
        let headers = filter.headers.iter().map(|(name, test)| (name.clone(), test.into()));
        let shown = Self { key: filter.key.as_ref().map(Into::into), headers: headers.collect() };
        (!filter.is_open()).then_some(shown)
    }
}

impl TryFrom<Filter> for subscription::Filter {
    type Error = MqttTopicError;

    fn try_from(filter: Filter) -> Result<Self, MqttTopicError> {
        let headers = filter.headers.into_iter().map(|(name, test)| Ok((name, test.try_into()?)));
        let headers = headers.collect::<Result<_, MqttTopicError>>()?;
        Ok(Self { key: filter.key.map(TryInto::try_into).transpose()?, headers })
    }
}

impl TryFrom<Test> for subscription::Condition {
    type Error = MqttTopicError;

    fn try_from(test: Test) -> Result<Self, MqttTopicError> {
        Ok(match test {
            Test::Is(text) => Self::OneOf(vec![text]),
            Test::OneOf(texts) => Self::OneOf(texts),
            Test::Prefix { prefix } => Self::Prefix(prefix),
            Test::Exists { exists } => Self::Exists(exists),
            Test::Mqtt { mqtt } => Self::Mqtt(mqtt.parse()?),
        })
    }
}

impl From<&subscription::Condition> for Test {
    fn from(test: &subscription::Condition) -> Self {
        match test {
            subscription::Condition::OneOf(texts) => match &texts[..] {
                [one] => Self::Is(one.clone()),
                _ => Self::OneOf(texts.clone()),
            },
            subscription::Condition::Prefix(prefix) => Self::Prefix { prefix: prefix.clone() },
            subscription::Condition::Exists(exists) => Self::Exists { exists: *exists },
            subscription::Condition::Mqtt(filter) => Self::Mqtt { mqtt: filter.to_string() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sprawl_server_service::messages::delivery_settings::check_filter;

    impl Filter {
        fn validate(self) -> Result<subscription::Filter, String> {
            check_filter(self.try_into().map_err(|error: MqttTopicError| error.to_string())?)
        }
    }

    #[test]
    fn filter_round_trips_through_json() {
        let text =
            r#"{"key":{"prefix":"eu-"},"headers":{"a":"1","b":["2","3"],"c":{"exists":true}}}"#;
        let filter: Filter = serde_json::from_str(text).expect("a filter");
        let filter = filter.validate().expect("within limits");
        let shown = Filter::of(&filter).expect("filter has conditions");
        assert_eq!(serde_json::to_string(&shown).expect("JSON"), text);
        assert!(Filter::of(&subscription::Filter::default()).is_none());
    }

    #[test]
    fn oversized_filter_is_truncated_during_parsing() {
        let texts = vec!["\"x\""; 1_000].join(",");
        let headers: Vec<_> = (0..1_000).map(|name| format!(r#""{name}":"x""#)).collect();
        let text = format!(r#"{{"key":[{texts}],"headers":{{{}}}}}"#, headers.join(","));
        let filter: Filter = serde_json::from_str(&text).expect("a filter");
        assert_eq!(filter.headers.len(), FILTER_TEXTS_MAX + 1);
        assert!(matches!(&filter.key, Some(Test::OneOf(all)) if all.len() == FILTER_TEXTS_MAX + 1));
        assert!(filter.validate().is_err());
    }

    #[test]
    fn filter_limits_are_enforced() {
        let nothing = |number: u32| (number.to_string(), Test::Exists { exists: true });
        let many = Filter { key: None, headers: (0..201).map(nothing).collect() };
        assert!(many.validate().is_err());
        let long = Filter { key: Some(Test::Is("x".repeat(32_769))), ..Filter::default() };
        assert!(long.validate().is_err());
        assert!(serde_json::from_str::<Filter>(r#"{"key":{"suffix":"x"}}"#).is_err());
    }
}
