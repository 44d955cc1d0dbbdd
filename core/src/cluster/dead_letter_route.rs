//! Dead-letter targets that clients have chosen. Such a target copies messages from one topic to
//! another, so it works only while its owner may do that (rule Z10).

use serde::{Deserialize, Serialize};

use super::access::{Action, Actor, Owner, Suspension};
use super::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use super::topic::dead_letters;
use crate::ids::TopicName;
use crate::time::WallTime;

/// The topic setting that holds a target and its owner.
const SETTING: &str = "dead_letter.owner";

/// The path of a topic's dead letters to a target other than the default one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterRoute {
    /// The topic whose messages are copied.
    pub topic: TopicName,
    /// The topic that receives them.
    pub target: TopicName,
    /// The client that set the target, if that was recorded.
    pub owner: Option<Owner>,
    /// Whether the owner was recorded for another target. The two are separate metadata changes.
    is_torn: bool,
}

/// The stored form of a target and of the client that set it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ownership {
    target: TopicName,
    owner: Owner,
}

impl DeadLetterRoute {
    /// Returns the route of a topic, unless it has the default target.
    #[must_use]
    pub fn of(view: &View, topic: &TopicName) -> Option<Self> {
        let target = view.topics.get(topic)?.config.dead_letter_topic.clone()?;
        if dead_letters(topic)? == target {
            return None;
        }
        let stored = view.settings.get(&key(topic));
        let decoded = stored.and_then(|value| value.decode_bare::<Ownership>());
        let (chosen, owner) = decoded.map(|it| (it.target, it.owner)).unzip();
        let is_torn = stored.is_some() && chosen.as_ref() != Some(&target);
        Some(Self { topic: topic.clone(), target, owner, is_torn })
    }

    /// Returns the routes of all topics.
    pub fn all(view: &View) -> impl Iterator<Item = Self> {
        let custom = view.topics.values().filter(|topic| topic.config.dead_letter_topic.is_some());
        custom.filter_map(|topic| Self::of(view, &topic.name))
    }

    /// Returns the write that records the owner of a target. It must precede the change of target.
    #[must_use]
    pub fn ownership(
        topic: &TopicName,
        target: &TopicName,
        by: Option<&Owner>,
        level: u32,
    ) -> SettingUpdate {
        let stored = by.map(|owner| Ownership { target: target.clone(), owner: owner.clone() });
        (key(topic), stored.map(|stored| SettingValue::encode_bare(level, &stored)))
    }

    /// Checks that the owner, if there is one, may copy the messages at present.
    ///
    /// # Errors
    ///
    /// Returns the reason why dead letters must wait.
    pub fn check(&self, view: &View, now: WallTime) -> Result<(), Suspension> {
        if self.is_torn {
            return Err(Suspension::IncompleteChange);
        }
        self.actor().check_grants(view.settings.access(), now)?;
        if let Some(owner) = &self.owner
            && !view.topics.contains_key(&self.target)
        {
            let granted = owner.permissions(view.settings.access(), now)?;
            let target = self.target.clone();
            if !granted.allows_topics(Action::Manage, target.as_str()) {
                return Err(Suspension::Denied(owner.principal().clone(), Action::Manage, target));
            }
        }
        Ok(())
    }

    /// Describes the route as an actor, which has the name of its topic.
    #[must_use]
    pub fn actor(&self) -> Actor {
        let reads = vec![self.topic.clone()];
        let writes = vec![self.target.clone()];
        Actor::new("dead_letters", self.topic.as_str(), self.owner.clone(), reads, writes)
    }
}

fn key(topic: &TopicName) -> SettingKey {
    let name = SETTING.parse().expect("the setting's name is valid");
    SettingKey { scope: SettingScope::Topic(topic.clone()), name }
}
