//! The grants that apply to a subject, which follow from its name.

use sprawl_core::cluster::access::{Action, Permissions};
use sprawl_core::cluster::topic::DEAD_LETTERS;
use sprawl_core::ids::TopicName;

use super::subject::SubjectName;

/// The first level under which a grant names subjects. No client can create such a topic.
const SUBJECTS: &str = "_schemas.";
/// The endings of imported files, whose hyphens do not follow a topic's name.
const FILE_ENDINGS: [&str; 3] = [".proto", ".avsc", ".json"];

/// Returns the topic of a subject named `TOPIC-value`, `TOPIC-key` or `TOPIC-RECORD`. The name of a
/// record has no hyphen. Any other subject, such as a record name or an import, is shared.
pub(super) fn topic_of(subject: &SubjectName) -> Option<TopicName> {
    let (topic, rest) = subject.as_str().rsplit_once('-')?;
    if rest.contains('/') || is_file(subject) {
        return None;
    }
    TopicName::parse_any(topic).ok()
}

/// Returns whether a subject is named after a file that other schemas import.
fn is_file(subject: &SubjectName) -> bool {
    FILE_ENDINGS.iter().any(|end| subject.as_str().ends_with(end))
}

/// Returns the name under which a grant applies to a subject alone.
pub(super) fn grant_name(subject: &SubjectName) -> String {
    let levels = subject.as_str().split(['/', '.']).filter(|level| !level.is_empty());
    let name = levels.collect::<Vec<_>>().join(".");
    let is_foreign = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-');
    format!("{SUBJECTS}{}", name.replace(is_foreign, "_"))
}

/// Returns whether a grant allows an action on a subject.
pub(super) fn allows(granted: &Permissions, action: Action, subject: &SubjectName) -> bool {
    targets(subject).any(|target| granted.allows_topics(action, &target))
}

/// Returns whether a client may add versions to a subject.
pub(super) fn may_register(granted: &Permissions, subject: &SubjectName) -> bool {
    allows(granted, Action::Publish, subject) || allows(granted, Action::Manage, subject)
}

/// Returns whether a subject's name lets a client read it.
pub(super) fn may_read(granted: &Permissions, subject: &SubjectName) -> bool {
    targets(subject).any(|target| sees_messages_of(granted, &target))
}

/// Returns whether a client has a grant on a topic, or on its dead letters, which share its schema.
pub(super) fn sees_messages_of(granted: &Permissions, topic: &str) -> bool {
    granted.sees_topic(topic) || granted.sees_topic(&format!("{DEAD_LETTERS}.{topic}"))
}

/// Returns the names and patterns whose grants apply to a subject.
fn targets(subject: &SubjectName) -> impl Iterator<Item = String> {
    let name = subject.as_str();
    let topic = topic_of(subject);
    let is_key_or_value = topic.is_some() && (name.ends_with("-value") || name.ends_with("-key"));
    let whole = if TopicName::parse_any(name).is_ok() { name } else { ">" };
    let whole = (!is_key_or_value).then(|| whole.to_owned());
    let own = std::iter::once_with(move || grant_name(subject));
    topic.map(|topic| topic.to_string()).into_iter().chain(whole).chain(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_subject_decides_which_grants_apply() {
        for (subject, expected) in [
            ("eu.my-orders-key", "eu.my-orders _schemas.eu.my-orders-key"),
            ("pay-com.Bonus", "pay pay-com.Bonus _schemas.pay-com.Bonus"),
            ("com.acme.Order", "com.acme.Order _schemas.com.acme.Order"),
            ("orders.*-value", "> _schemas.orders._-value"),
            ("my-lib/money.proto", "> _schemas.my-lib.money.proto"),
            ("my-money.proto", "my-money.proto _schemas.my-money.proto"),
        ] {
            let subject = subject.parse().expect("a valid subject");
            assert_eq!(targets(&subject).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
