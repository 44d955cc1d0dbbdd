//! Points out mistyped topics, on which a subscription would wait silently.

use sprawl_core::ids::TopicName;

use crate::client::{Client, RequestError};
use crate::models;

/// The least similarity, from 0 to 1, at which another topic is suggested.
const SIMILARITY_MIN: f64 = 0.6;

/// Describes each topic that does not exist. Patterns, and all other errors, are left to the
/// request that subscribes.
pub(super) async fn describe(client: &Client, topics: &[String]) -> Vec<String> {
    let mut unknown = Vec::new();
    for topic in topics.iter().filter(|topic| topic.parse::<TopicName>().is_ok()) {
        match client.get(&format!("/topics/{topic}")).await {
            Err(RequestError::NotFound(_)) => unknown.push(topic),
            Err(RequestError::Unreachable { .. }) => break,
            Ok(_) | Err(RequestError::Rejected(_) | RequestError::Conflict(_)) => {}
        }
    }
    if unknown.is_empty() {
        return Vec::new();
    }
    let list = models::TopicList::read(&client.get("/topics").await.unwrap_or_default());
    let describe = |topic: &String| {
        let known = list.topics.iter().filter_map(|it| it.name.as_deref());
        let closest = known
            .map(|name| (strsim::normalized_damerau_levenshtein(topic, name), name))
            .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
            .max_by(|a, b| a.0.total_cmp(&b.0));
        let hint = closest.map(|(_, name)| format!("; did you mean '{name}'?"));
        format!("topic '{topic}' does not exist{}", hint.unwrap_or_default())
    };
    unknown.into_iter().map(describe).collect()
}
