//! The comparison of both clusters before a planned switchover (rule F19).

use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{SubscriptionId, TopicName};

use crate::consumers::reads_only_copies;
use crate::definition::Mirror;
use crate::protocol::{ConsumerKind, Listing, SourceConsumer, Survey};

/// The maximum number of differences that one error names.
const NAMED_MAX: usize = 10;

/// Something that a switchover cannot carry over.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    /// The name of a source topic is taken here.
    #[error("topic '{0}' exists here, but not as this mirror's copy; delete it here")]
    TopicConflict(TopicName),
    /// A dead-letter topic is not copied.
    #[error(
        "the dead letters in '{0}' are not copied; add it to the mirror's topics, or let the \
         mirror's token consume it"
    )]
    DeadLetters(TopicName),
    /// The token may not see the dead-letter target of a topic, so the copy lacks that setting.
    #[error("the mirror's token may not see the dead-letter topic of '{0}'; let it consume that")]
    HiddenDeadLetters(TopicName),
    /// The token may not see some consumers of a topic.
    #[error("the mirror's token may not see all consumers of '{0}'; give it a grant on them")]
    HiddenConsumers(TopicName),
    /// A local consumer differs in a way that the mirror does not overwrite.
    #[error("consumer '{0}' has another kind, other topics or other settings here; delete it here")]
    Consumer(SubscriptionId),
    /// This cluster's clients use a consumer, so it does not follow the source's.
    #[error("consumer '{0}' is used here, so its offsets are not copied; delete it here")]
    LocalConsumer(SubscriptionId),
    /// A cursor has more ranges than are copied.
    #[error("consumer '{0}' has too many gaps between its acknowledgements; let it catch up")]
    Acknowledgements(SubscriptionId),
}

/// The result of comparing a mirror with its source.
#[derive(Debug)]
pub struct Comparison {
    /// The differences that a switchover cannot carry over.
    pub differences: Vec<Difference>,
}

impl Comparison {
    pub(crate) fn of(mirror: &Mirror, view: &View, listing: &Listing, survey: &Survey) -> Self {
        let names = listing.topics.iter().map(|topic| &topic.name);
        let taken =
            names.filter(|name| view.topics.contains_key(*name) && !mirror.owns(view, name));
        let mut all: Vec<_> = taken.cloned().map(Difference::TopicConflict).collect();
        for name in survey.unlisted_dead_letters.iter().cloned() {
            if listing.topics.iter().any(|topic| topic.name == name) {
                all.push(Difference::HiddenDeadLetters(name));
            } else {
                all.push(Difference::DeadLetters(name));
            }
        }
        all.extend(survey.with_hidden_consumers.iter().cloned().map(Difference::HiddenConsumers));
        for consumer in &survey.consumers {
            if view.settings.is_local_consumer(&consumer.id, mirror.token) {
                all.push(Difference::LocalConsumer(consumer.id.clone()));
            } else if differs(mirror, view, consumer) {
                all.push(Difference::Consumer(consumer.id.clone()));
            }
        }
        let is_taken =
            |id: &&_| view.subscriptions.contains_key(*id) && !view.settings.is_kafka_group(id);
        all.extend(
            survey.kafka.share_groups.iter().filter(is_taken).cloned().map(Difference::Consumer),
        );
        let cut = survey.acks.iter().filter(|(.., acks)| !acks.is_complete);
        all.extend(cut.map(|(id, ..)| Difference::Acknowledgements(id.clone())));
        all.dedup();
        Self { differences: all }
    }

    /// Names the first differences; `None` if there are none.
    pub fn summary(&self) -> Option<String> {
        let named: Vec<String> =
            self.differences.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        let count = self.differences.len();
        (count > 0).then(|| format!("the clusters differ ({count}): {}", named.join(". ")))
    }
}

fn differs(mirror: &Mirror, view: &View, source: &SourceConsumer) -> bool {
    let Some(local) = view.subscriptions.get(&source.id) else { return false };
    let is_plain = matches!(source.kind, ConsumerKind::Subscription);
    let reads = |topic: &TopicName| local.topics.iter().any(|pattern| pattern.matches(topic));
    let has_patterns =
        source.patterns.iter().all(|one| one.plain().is_some() || local.topics.contains(one));
    let has_settings = local.delivery == source.delivery
        && match &source.kind {
            ConsumerKind::Group(config) => {
                has_patterns && view.settings.group(&source.id).as_ref() == Some(config)
            }
            ConsumerKind::Subscription | ConsumerKind::KafkaGroup => true,
        };
    let has_topics = has_patterns && source.offsets.iter().all(|(topic, ..)| reads(topic));
    is_plain == view.settings.is_group(&source.id)
        || is_plain && !has_topics
        || !has_settings && !reads_only_copies(mirror, view, local)
}
