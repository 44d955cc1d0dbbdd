//! The permissions that subjects need, which follow from the topics that they are named after.

use sprawl_core::cluster::access::{Action, ClusterAccess};
use sprawl_core::ids::TopicName;

use super::subject::SubjectName;
use crate::authorization::Need;
use crate::{Caller, Service, ServiceError};

/// The pattern that stands for the topic of a subject whose name is not that of a topic.
const ALL_TOPICS: &str = ">";

/// A valid credential, which is enough to read a schema by its id.
pub(super) const CREDENTIAL: Need<'static> = Need::Cluster(ClusterAccess::None);

/// Returns the topic of a subject named `TOPIC-value` or `TOPIC-key`. Any other subject, such as a
/// record name or an imported file, is shared between topics.
pub(super) fn owner(subject: &SubjectName) -> Option<TopicName> {
    let name = subject.as_str();
    name.strip_suffix("-value").or_else(|| name.strip_suffix("-key"))?.parse().ok()
}

/// Returns the topic or pattern on which a change of the subject needs a grant.
fn grant_target(subject: &SubjectName) -> String {
    let topic = owner(subject).or_else(|| subject.as_str().parse().ok());
    topic.map_or_else(|| ALL_TOPICS.to_owned(), |topic| topic.to_string())
}

impl Service {
    /// Checks that the caller may read a subject or, without one, the registry's settings.
    pub(super) fn authorize_subject_read(
        &self,
        caller: &Caller,
        subject: Option<&SubjectName>,
    ) -> Result<(), ServiceError> {
        let topic = subject.and_then(owner);
        self.authorize(
            caller,
            topic.as_ref().map_or(CREDENTIAL, |t| Need::DescribeTopic(t.as_str())),
        )
    }

    /// Checks that the caller may add a version to a subject.
    pub(super) fn authorize_registration(
        &self,
        caller: &Caller,
        subject: &SubjectName,
    ) -> Result<(), ServiceError> {
        let (target, granted) = (grant_target(subject), self.permissions(caller)?);
        let manages = granted.is_some_and(|granted| granted.allows_topics(Action::Manage, &target));
        let action = if manages { Action::Manage } else { Action::Publish };
        self.authorize(caller, Need::Topics(action, &target))
    }

    /// Checks that the caller may delete or configure a subject or, without one, the registry.
    pub(super) fn authorize_subject_change(
        &self,
        caller: &Caller,
        subject: Option<&SubjectName>,
    ) -> Result<(), ServiceError> {
        let target = subject.map(grant_target);
        self.authorize(
            caller,
            target.as_ref().map_or(Need::ADMIN, |t| Need::Topics(Action::Manage, t)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_need_grants_on_the_topics_that_they_name() {
        for (subject, target, is_shared) in [
            ("orders-value", "orders", false),
            ("eu.orders-key", "eu.orders", false),
            ("com.example.Order", "com.example.Order", true),
            ("orders.*-value", ">", true),
            ("google/type/date.proto", ">", true),
        ] {
            let subject = subject.parse().expect("a valid subject");
            assert_eq!((&*grant_target(&subject), owner(&subject).is_none()), (target, is_shared));
        }
    }
}
