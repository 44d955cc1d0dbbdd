//! Keeps dead letters at least as long as the messages of their topic.

use std::time::Duration;

use sprawl_core::cluster::metadata::{View, WriteMode};
use sprawl_core::cluster::topic::{Topic, TopicConfig, dead_letters};
use sprawl_core::ids::TopicName;

/// Returns the dead-letter topics whose retention time must rise when a topic gets the
/// configuration `new`. Each comes after its source. One that was given a shorter time than its
/// source keeps it, and so does a custom target that the client may not manage.
pub(super) fn overtaken_targets(
    view: &View,
    name: &TopicName,
    new: &TopicConfig,
    may_manage: impl Fn(&TopicName) -> bool,
) -> Vec<TopicName> {
    let mut overtaken = Vec::new();
    let mut sources = vec![(name.clone(), new.dead_letter_topic.clone())];
    while let Some((source, custom)) = sources.pop() {
        let old = view.topics.get(&source).map(|topic| &topic.config);
        let custom = custom
            .filter(|it| view.settings.write_mode(it) == WriteMode::Writable && may_manage(it));
        let added = custom
            .clone()
            .filter(|it| old.is_none_or(|old| old.dead_letter_topic.as_ref() != Some(it)));
        for target in dead_letters(&source).into_iter().chain(custom) {
            let Some(found) = view.topics.get(&target) else { continue };
            let current = age(&found.config);
            let has_kept_up = old.is_some_and(|old| age(old) <= current);
            // A subscription or another source may have created the target before it was chosen.
            let is_adopted = added.as_ref() == Some(&target)
                && current >= age(&view.settings.topic_defaults(&target, None));
            if (has_kept_up || is_adopted) && current < age(new) && !overtaken.contains(&target) {
                sources.push((target.clone(), found.config.dead_letter_topic.clone()));
                overtaken.push(target);
            }
        }
    }
    overtaken
}

/// Returns a warning if a topic's dead letters are kept for less time than its messages.
/// `shown` is its custom target as the client may see it.
pub(super) fn shorter_retention_warning(
    view: &View,
    topic: &Topic,
    shown: Option<&str>,
) -> Option<String> {
    let target = topic.config.dead_letter_topic.clone().or_else(|| dead_letters(&topic.name))?;
    let is_shorter = age(&view.topics.get(&target)?.config) < age(&topic.config);
    let target = shown.unwrap_or(target.as_str());
    is_shorter.then(|| {
        format!("dead letters expire sooner than messages; raise the retention of {target}")
    })
}

fn age(config: &TopicConfig) -> Duration {
    config.retention.unwrap_or(Duration::MAX)
}
