//! The subscriptions in which a share group keeps its positions.

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{IdHash, SubscriptionId, TopicName};

const INFIX: &str = ".share.";

/// Returns the id of a share group's subscription to a topic, unless the group's id is too long.
/// This is a stored form.
#[must_use]
pub fn share_id(group: &str, topic: &TopicName) -> Option<SubscriptionId> {
    let hashed = || format!("{group}{INFIX}{:016x}", IdHash::of(topic.as_str().as_bytes()).slot());
    format!("{group}{INFIX}{topic}").parse().or_else(|_| hashed().parse()).ok()
}

/// Returns the share group and the topic of a subscription, if it belongs to one.
#[must_use]
pub fn share_of<'a>(view: &View, id: &'a str) -> Option<(&'a str, TopicName)> {
    if !id.contains(INFIX) {
        return None;
    }
    let own: SubscriptionId = id.parse().ok()?;
    let found = view.subscriptions.get(&own)?;
    if view.settings.is_group(&own) || found.topics.len() != 1 {
        return None;
    }
    let topic = found.topics.first()?.plain()?;
    let mut groups = id.match_indices('.').filter_map(|(at, _)| id.get(..at));
    let group = groups.find(|group| share_id(group, &topic).as_ref() == Some(&own))?;
    view.settings.is_kafka_group(&group.parse().ok()?).then_some((group, topic))
}

/// Returns the topics of a share group, each with its subscription.
#[must_use]
pub fn shares_of(view: &View, group: &SubscriptionId) -> Vec<(TopicName, SubscriptionId)> {
    let prefix = format!("{group}{}", INFIX.trim_end_matches('.'));
    let Ok(first) = prefix.parse::<SubscriptionId>() else { return Vec::new() };
    let ids = view.subscriptions.range(first..).map(|(id, _)| id);
    let ids = ids.take_while(|id| id.as_str().starts_with(&prefix));
    let all = ids.filter_map(|id| Some((share_of(view, id.as_str())?, id)));
    let own = all.filter(|((own, _), _)| *own == group.as_str());
    own.map(|((_, topic), id)| (topic, id.clone())).collect()
}
