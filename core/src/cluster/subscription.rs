//! Durable subscriptions: their topics, start position, delivery settings and filters.

use std::time::Duration;

use bytes::Bytes;
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::pattern::TopicPattern;
use crate::ids::{ChangeIndex, Offset, SubscriptionId, TopicName};
use crate::level::{BASE_LEVEL, MQTT_LEVEL, Versioned};
use crate::mqtt_topic::TopicFilter;
use crate::time::WallTime;

/// The maximum number of topics and patterns in a subscription.
pub const SUBSCRIPTION_TOPICS_MAX: usize = 1_000;
/// The maximum number of steps in a subscription's redelivery backoff.
pub const BACKOFF_STEPS_MAX: usize = 32;
/// The maximum number of strings in a filter, including header names.
pub const FILTER_TEXTS_MAX: usize = 200;
/// The maximum total size of a filter's strings, in bytes. Thousands of filters fit in one frame.
pub const FILTER_BYTES_MAX: usize = 32 << 10;
/// The duration as which [`Expires::Never`] is stored and sent: 1,000 years.
const STORED_NEVER: Duration = Duration::from_secs(1_000 * 365 * 24 * 3_600);
/// The default of [`Delivery::expires`] for Kafka groups, and for subscriptions with generated ids.
/// Releases up to 0.3.0 gave it to every consumer.
pub const EXPIRES_TEMPORARY: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The start position of a subscription in partitions that exist when it is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StartFrom {
    /// The next message.
    Latest,
    /// The oldest retained message.
    Earliest,
    /// This offset, in each partition.
    Offset(Offset),
    /// The first message stored at or after this time.
    Time(WallTime),
}

/// When an unused subscription is deleted. It is stored and sent as a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Duration", into = "Duration")]
pub enum Expires {
    /// It stays until a client deletes it.
    Never,
    /// After this time without a use.
    After(Duration),
}

impl From<Duration> for Expires {
    fn from(stored: Duration) -> Self {
        if stored == STORED_NEVER { Self::Never } else { Self::After(stored) }
    }
}

impl From<Expires> for Duration {
    fn from(expires: Expires) -> Self {
        match expires {
            Expires::Never => STORED_NEVER,
            Expires::After(idle) => idle,
        }
    }
}

/// The delivery settings of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delivery {
    /// The time for which a delivered message may stay unacknowledged.
    pub ack_wait: Duration,
    /// The maximum number of delivery attempts before a message is dead-lettered.
    pub max_deliver: u32,
    /// The delays before the second, third and later deliveries. The last delay repeats.
    pub backoff: Vec<Duration>,
    /// Selects the messages to deliver. All others count as acknowledged.
    pub filter: Filter,
    /// When the subscription is deleted for lack of use.
    pub expires: Expires,
}

impl Default for Delivery {
    fn default() -> Self {
        Self {
            ack_wait: Duration::from_secs(30),
            max_deliver: 5,
            backoff: Vec::new(),
            filter: Filter::default(),
            expires: Expires::Never,
        }
    }
}

impl Delivery {
    /// The idle time after which the subscription is removed; `None` if it never expires.
    #[must_use]
    pub fn lifetime(&self) -> Option<Duration> {
        match self.expires {
            Expires::Never => None,
            Expires::After(idle) => Some(idle),
        }
    }

    /// Returns the backoff before delivery number `attempt`, which is 2 or more.
    #[must_use]
    pub fn pause(&self, attempt: u32) -> Duration {
        let at = (attempt as usize).saturating_sub(2).min(self.backoff.len().saturating_sub(1));
        self.backoff.get(at).copied().unwrap_or_default()
    }
}

/// The delivery settings in a client's request. An omitted setting keeps its default or current
/// value.
///
/// This is a stored form: it cannot gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeliveryPatch {
    /// See [`Delivery::ack_wait`].
    pub ack_wait: Option<Duration>,
    /// See [`Delivery::max_deliver`].
    pub max_deliver: Option<u32>,
    /// See [`Delivery::backoff`].
    pub backoff: Option<Vec<Duration>>,
    /// See [`Delivery::filter`].
    pub filter: Option<Filter>,
    /// See [`Delivery::expires`].
    pub expires: Option<Expires>,
}

impl DeliveryPatch {
    /// Returns `base` with this patch applied.
    #[must_use]
    pub fn over(&self, base: &Delivery) -> Delivery {
        Delivery {
            ack_wait: self.ack_wait.unwrap_or(base.ack_wait),
            max_deliver: self.max_deliver.unwrap_or(base.max_deliver),
            backoff: self.backoff.clone().unwrap_or_else(|| base.backoff.clone()),
            filter: self.filter.clone().unwrap_or_else(|| base.filter.clone()),
            expires: self.expires.unwrap_or(base.expires),
        }
    }
}

/// A subscription's message filter. A message passes if it meets every condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Filter {
    /// The condition on the message key.
    pub key: Option<Condition>,
    /// Conditions on headers, by name. Each reads the first header with exactly that name, or else
    /// the first one whose name differs only in ASCII case: HTTP does not preserve the case of
    /// names.
    pub headers: Vec<(String, Condition)>,
}

/// A condition on a message key or header value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Condition {
    /// The value equals one of these strings.
    OneOf(Vec<String>),
    /// The value starts with this string.
    Prefix(String),
    /// The value is present (`true`) or absent (`false`).
    Exists(bool),
    /// The value is an MQTT topic that this filter matches.
    Mqtt(TopicFilter),
}

impl Versioned for Filter {
    fn level(&self) -> u32 {
        let conditions = self.headers.iter().map(|(_, test)| test).chain(&self.key);
        let levels = conditions.map(|condition| match condition {
            Condition::OneOf(_) | Condition::Prefix(_) | Condition::Exists(_) => BASE_LEVEL,
            Condition::Mqtt(_) => MQTT_LEVEL,
        });
        levels.max().unwrap_or(BASE_LEVEL)
    }
}

impl Versioned for DeliveryPatch {
    fn level(&self) -> u32 {
        self.filter.as_ref().map_or(BASE_LEVEL, Filter::level)
    }
}

impl Condition {
    fn passes(&self, value: Option<&[u8]>) -> bool {
        match (self, value) {
            (Self::OneOf(texts), Some(value)) => texts.iter().any(|one| one.as_bytes() == value),
            (Self::Prefix(prefix), Some(value)) => value.starts_with(prefix.as_bytes()),
            (Self::Exists(wanted), value) => *wanted == value.is_some(),
            (Self::Mqtt(filter), Some(value)) => filter.matches_key(value),
            (Self::OneOf(_) | Self::Prefix(_) | Self::Mqtt(_), None) => false,
        }
    }

    fn texts(&self) -> &[String] {
        match self {
            Self::OneOf(texts) => texts,
            Self::Prefix(text) => std::slice::from_ref(text),
            Self::Mqtt(filter) => std::slice::from_ref(filter.text()),
            Self::Exists(_) => &[],
        }
    }
}

impl Filter {
    /// Returns whether the filter has no conditions.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.key.is_none() && self.headers.is_empty()
    }

    /// Returns the header names and all strings that the filter compares with.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        let tests = self.headers.iter().map(|(_, test)| test).chain(&self.key);
        self.headers.iter().map(|(name, _)| name).chain(tests.flat_map(Condition::texts))
    }

    /// Returns whether a message with this key and these headers passes the filter. A null header
    /// value counts as absent.
    #[must_use]
    pub fn passes(&self, key: Option<&[u8]>, headers: &[(String, Option<Bytes>)]) -> bool {
        let header = |name: &str| {
            let exact = headers.iter().find(|(header_name, _)| header_name == name);
            let any_case =
                || headers.iter().find(|(header_name, _)| header_name.eq_ignore_ascii_case(name));
            exact.or_else(any_case).and_then(|(_, value)| value.as_deref())
        };
        self.key.as_ref().is_none_or(|test| test.passes(key))
            && self.headers.iter().all(|(name, test)| test.passes(header(name)))
    }
}

/// A durable subscription.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subscription {
    /// The subscription id.
    pub id: SubscriptionId,
    /// The change that created the subscription. Distinguishes it from a later one with the same
    /// id.
    pub created: ChangeIndex,
    /// The topic names and patterns, sorted.
    pub topics: Vec<TopicPattern>,
    /// The existing topics that match `topics`.
    pub matched: OrdSet<TopicName>,
    /// The start position in partitions that are older than the subscription.
    pub from: StartFrom,
    /// The delivery settings.
    pub delivery: Delivery,
    /// The time of the subscription's last use, as recorded in the metadata. Expiry counts from
    /// this time.
    pub used: WallTime,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_requires_every_condition_to_match() {
        let headers = vec![("kind".to_owned(), Some("paid".into()))];
        let filter = |key, kind| Filter { key, headers: vec![("kind".to_owned(), kind)] };
        let one_of = |text: &str| Condition::OneOf(vec![text.to_owned()]);
        assert!(filter(None, one_of("paid")).passes(None, &headers));
        assert!(!filter(None, one_of("open")).passes(None, &headers));
        assert!(
            !filter(Some(Condition::Prefix("eu-".to_owned())), one_of("paid"))
                .passes(None, &headers)
        );
        let prefix = Some(Condition::Prefix("eu-".to_owned()));
        assert!(filter(prefix, Condition::Exists(true)).passes(Some(b"eu-1"), &headers));
        assert!(!filter(None, Condition::Exists(false)).passes(None, &headers));
        assert!(Filter::default().is_open() && Filter::default().passes(None, &[]));
    }

    #[test]
    fn header_names_match_in_any_case_and_the_exact_name_wins() {
        let test = Condition::OneOf(vec!["eu".to_owned()]);
        let filter = Filter { key: None, headers: vec![("Region".to_owned(), test)] };
        let passes = |headers: &[(&str, &str)]| {
            let owned = headers
                .iter()
                .map(|&(name, value)| (name.to_owned(), Some(value.to_owned().into())));
            filter.passes(None, &owned.collect::<Vec<_>>())
        };
        assert!(passes(&[("region", "eu")]) && passes(&[("REGION", "eu")]));
        assert!(!passes(&[("region", "EU")]), "values are case-sensitive");
        assert!(passes(&[("region", "us"), ("Region", "eu")]));
        assert!(!passes(&[("region", "eu"), ("Region", "us")]));
    }

    #[test]
    fn expiry_is_stored_as_a_duration() {
        let minute = Duration::from_secs(60);
        let millennium = Duration::from_secs(31_536_000_000);
        for (expires, stored) in [(Expires::Never, millennium), (Expires::After(minute), minute)] {
            let frame = crate::wire::encode(&stored);
            assert_eq!(crate::wire::encode(&expires), frame);
            assert_eq!(crate::wire::decode::<Expires>(&frame), Ok(expires));
        }
    }

    #[test]
    fn last_backoff_step_repeats() {
        let steps = [1, 5].map(Duration::from_secs).to_vec();
        let delivery = Delivery { backoff: steps, ..Delivery::default() };
        let seconds = |attempt| delivery.pause(attempt).as_secs();
        assert_eq!([seconds(2), seconds(3), seconds(4), seconds(99)], [1, 5, 5, 5]);
        assert_eq!(Delivery::default().pause(2), Duration::ZERO);
    }
}
