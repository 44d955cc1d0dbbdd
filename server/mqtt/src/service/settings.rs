//! The settings of the MQTT listener, and the mapping from MQTT topic names to Sprawl topics.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use sprawl_core::ids::TopicName;
use sprawl_core::small_limits::Limit;
use sprawl_core::tasks::mqtt::{MqttTopic, TopicFilter};
use sprawl_server_service::messages::prepare;
use sprawl_server_service::mqtt::TopicMapping;

/// The first level of the topics that only the broker publishes.
const SYSTEM_LEVEL: &str = "$SYS";
/// The topic that stores the events below `$SYS`.
pub(super) static EVENTS_TOPIC: LazyLock<TopicName> =
    LazyLock::new(|| "_events.mqtt".parse().expect("a valid topic name"));

/// The topics on which bridges report their state, as mosquitto's does by default. They are stored
/// like ordinary topics.
static BRIDGE_STATES: LazyLock<TopicFilter> =
    LazyLock::new(|| "$SYS/broker/connection/+/state".parse().expect("a valid filter"));

/// The settings of the MQTT listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttSettings {
    /// The topic that stores the messages that match no rule.
    pub topic: TopicName,
    /// At most [`RULES_MAX`](Self::RULES_MAX) rules. The first that matches a message applies.
    pub rules: Vec<MqttRule>,
    /// The maximum size of a packet from a client, in bytes.
    pub packet_bytes_max: usize,
    /// The maximum keep-alive interval of an MQTT 5 client.
    pub keep_alive_max: Duration,
    /// The maximum time for which a session outlives its connection. A persistent MQTT 3.1.1
    /// session has this expiry.
    pub session_expiry_max: Duration,
    /// The maximum number of subscriptions of a session.
    pub subscriptions_max: u32,
    /// The maximum number of unacknowledged deliveries to a client without a Receive Maximum.
    pub in_flight_max: u32,
    /// The maximum number of sessions of one principal in the cluster.
    pub sessions_max: u32,
    /// The maximum size of all retained messages, in bytes.
    pub retained_bytes_max: u64,
}

/// A rule that stores the messages that match a filter in a topic. Its text is `FILTER=TOPIC`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttRule {
    filter: TopicFilter,
    topic: TopicName,
}

impl Default for MqttSettings {
    fn default() -> Self {
        Self {
            topic: "mqtt".parse().expect("a valid topic name"),
            rules: Vec::new(),
            packet_bytes_max: 1 << 20,
            keep_alive_max: Duration::from_secs(20 * 60),
            session_expiry_max: Duration::from_secs(7 * 24 * 3_600),
            subscriptions_max: 10_000,
            in_flight_max: 256,
            sessions_max: 1_000_000,
            retained_bytes_max: 2 << 30,
        }
    }
}

impl MqttSettings {
    /// The maximum number of rules.
    pub const RULES_MAX: usize = 16;
    /// The maximum number of unacknowledged deliveries, whatever a client accepts. A persistent
    /// session stores all of them with each batch.
    pub const WINDOW_MAX: Limit<u32> = Limit::new(4_096, "mqtt-in-flight", &[2, 4]);
    /// The allowed values of [`packet_bytes_max`](Self::packet_bytes_max).
    pub const PACKET_BYTES_RANGE: RangeInclusive<usize> = (1 << 10)..=(4 << 20);

    /// Parses the name of a topic that can store MQTT messages.
    ///
    /// # Errors
    ///
    /// The reason, if the name is invalid or is that of a system topic.
    pub fn parse_topic(name: &str) -> Result<TopicName, String> {
        prepare::parse_topic(name).map_err(|error| error.to_string())
    }

    /// Returns the topic that stores the messages with an MQTT topic name.
    pub(crate) fn topic_of(&self, name: &MqttTopic) -> &TopicName {
        if is_system(name.as_str()) && !BRIDGE_STATES.matches(name) {
            return &EVENTS_TOPIC;
        }
        let rule = self.rules.iter().find(|rule| rule.filter.matches(name));
        rule.map_or(&self.topic, |rule| &rule.topic)
    }

    /// Returns the topics that a filter can reach: those of the rules that overlap it, up to the
    /// first rule that covers it, and the default topic if none does.
    pub(crate) fn topics_of(&self, filter: &TopicFilter) -> Vec<TopicName> {
        let mut topics = Vec::from_iter(is_system(filter.pattern()).then(|| EVENTS_TOPIC.clone()));
        if !topics.is_empty() && !overlaps(&BRIDGE_STATES, filter) {
            return topics;
        }
        for rule in self.rules.iter().filter(|rule| overlaps(&rule.filter, filter)) {
            add(&mut topics, &rule.topic);
            if rule.filter.covers(filter) {
                return topics;
            }
        }
        add(&mut topics, &self.topic);
        topics
    }

    /// Returns the topics of all rules and the default topic, each once.
    pub(crate) fn topics(&self) -> Vec<TopicName> {
        let mut topics = Vec::new();
        for rule in &self.rules {
            add(&mut topics, &rule.topic);
        }
        add(&mut topics, &self.topic);
        topics
    }
}

impl TopicMapping for MqttSettings {
    fn reached_by(&self, filter: &TopicFilter) -> Vec<TopicName> {
        self.topics_of(filter)
    }

    fn topic_for(&self, name: &MqttTopic) -> &TopicName {
        self.topic_of(name)
    }

    fn is_mapped(&self, topic: &TopicName) -> bool {
        self.topic == *topic || self.rules.iter().any(|rule| rule.topic == *topic)
    }
}

impl FromStr for MqttRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |reason: &dyn fmt::Display| format!("rule '{text}': {reason}");
        let parts = text.rsplit_once('=');
        let (filter, topic) = parts.ok_or_else(|| invalid(&"must have the form FILTER=TOPIC"))?;
        let filter = filter.parse::<TopicFilter>().map_err(|error| invalid(&error))?;
        if filter.share_name().is_some() {
            return Err(invalid(&"the filter must not be shared"));
        }
        let topic = MqttSettings::parse_topic(topic).map_err(|error| invalid(&error))?;
        Ok(Self { filter, topic })
    }
}

impl fmt::Display for MqttRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.filter, self.topic)
    }
}

/// Returns whether a name or a filter is below `$SYS`.
pub(super) fn is_system(text: &str) -> bool {
    text.split('/').next() == Some(SYSTEM_LEVEL)
}

/// Returns whether a name is the one topic below `$SYS` on which a client may publish.
pub(super) fn is_own_bridge_state(name: &str, client: &str) -> bool {
    BRIDGE_STATES.matches_key(name.as_bytes()) && name.split('/').nth(3) == Some(client)
}

fn add(topics: &mut Vec<TopicName>, topic: &TopicName) {
    if !topics.contains(topic) {
        topics.push(topic.clone());
    }
}

/// Returns whether some name matches both filters.
fn overlaps(one: &TopicFilter, other: &TopicFilter) -> bool {
    let one = one.pattern();
    let other = other.pattern();
    // A leading wildcard does not match a leading `$`.
    if one.starts_with('$') != other.starts_with('$') {
        return false;
    }
    let mut one = one.split('/');
    let mut other = other.split('/');
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(left), Some(right)) if left == "+" || right == "+" || left == right => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(rules: &[&str]) -> MqttSettings {
        let rules = rules.iter().map(|rule| rule.parse().expect("a valid rule")).collect();
        MqttSettings { rules, ..MqttSettings::default() }
    }

    fn example() -> MqttSettings {
        settings(&["sensors/+/alarm=alarms", "sensors/#=telemetry", "$app/#=app", "+/fire=alarms"])
    }

    fn names(topics: &[TopicName]) -> Vec<&str> {
        topics.iter().map(TopicName::as_str).collect()
    }

    /// Returns every text of one to three of these levels.
    fn paths(levels: &[&str]) -> Vec<String> {
        let mut all: Vec<String> = levels.iter().map(ToString::to_string).collect();
        for index in 0..levels.len() * (levels.len() + 1) {
            let parent = all[index].clone();
            all.extend(levels.iter().map(|level| format!("{parent}/{level}")));
        }
        all
    }

    #[test]
    fn first_matching_rule_chooses_the_topic() {
        for (name, topic) in [
            ("sensors/1/alarm", "alarms"),
            ("sensors/fire", "telemetry"),
            ("sensors", "telemetry"),
            ("$other/fire", "mqtt"),
            ("lamps/1", "mqtt"),
        ] {
            let name = name.parse().expect("a valid name");
            assert_eq!(example().topic_of(&name).as_str(), topic, "{name}");
        }
    }

    #[test]
    fn filter_reaches_each_topic_once_up_to_the_rule_that_covers_it() {
        let reached = |filter: &str| example().topics_of(&filter.parse().expect("a valid filter"));
        assert_eq!(names(&reached("sensors/1/alarm")), ["alarms"]);
        assert_eq!(names(&reached("sensors/+")), ["telemetry"]);
        assert_eq!(names(&reached("$share/g/sensors/#")), ["alarms", "telemetry"]);
        assert_eq!(names(&reached("#")), ["alarms", "telemetry", "mqtt"]);
        assert_eq!(names(&reached("$app/fire")), ["app"]);
        assert_eq!(names(&reached("$other/fire")), ["mqtt"]);
        assert_eq!(names(&example().topics()), ["alarms", "telemetry", "app", "mqtt"]);
    }

    #[test]
    fn filter_reaches_the_topic_of_every_name_that_it_matches() {
        let patterns = paths(&["a", "$b", "+", "#"]);
        let filters: Vec<TopicFilter> = patterns.iter().flat_map(|one| one.parse()).collect();
        let texts = paths(&["a", "$b", "c"]);
        let all: Vec<MqttTopic> = texts.iter().flat_map(|one| one.parse()).collect();
        for rule in &filters {
            let settings = settings(&[&format!("{rule}=other")]);
            for filter in &filters {
                let reached = settings.topics_of(filter);
                for name in all.iter().filter(|name| filter.matches(name)) {
                    assert!(reached.contains(settings.topic_of(name)), "{rule} {filter} {name}");
                }
            }
        }
    }

    #[test]
    fn rules_are_parsed_and_printed() {
        assert_eq!(settings(&["a=1/#=b"]).rules[0].to_string(), "a=1/#=b");
        for text in ["", "a/#", "=b", "a=", "a/#/c=b", "a=b/c", "a=_sys.sessions", "$share/g/a=b"] {
            let error = text.parse::<MqttRule>().expect_err("an invalid rule");
            assert!(error.starts_with(&format!("rule '{text}': ")), "{error}");
        }
    }
}
