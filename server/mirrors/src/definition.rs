//! The entries of a mirror in the catalog. These are stored forms.
//!
//! | Setting | Value |
//! |---|---|
//! | `mirrors.definition.NAME` | [`Mirror`] |
//! | `mirrors.owner.TOKEN` | [`Owner`] |
//! | `mirrors.topic.TOKEN.HASH` | [`TopicLink`] |
//! | `mirrors.promotion.TOKEN` | [`Attempt`] |
//! | `mirrors.failback.NAME` | [`FailbackRecord`] |

use serde::{Deserialize, Serialize};
use sprawl_core::cluster::access::{Actor, Owner};
use sprawl_core::cluster::metadata::{
    SettingKey, SettingScope, SettingUpdate, SettingValue, View, WriteMode,
};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::ids::{
    Boot, ChangeIndex, ClusterId, DiskId, IdHash, Offset, PartitionId, TopicName,
};
use sprawl_core::mirror::PromotionStage;
use sprawl_core::time::WallTime;
use sprawl_server_service::ServiceError;

use crate::failback::DivergedPolicy;

const DEFINITION_PREFIX: &str = "mirrors.definition.";
const FAILBACK_PREFIX: &str = "mirrors.failback.";

/// The way to reach a source cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The base URLs of some of its nodes.
    pub urls: Vec<String>,
    /// The name of the secret that holds the bearer token.
    pub token_secret: Option<String>,
    /// The CAs to trust instead of the system's.
    pub ca_pem: Option<String>,
    /// The maximum bytes per second that each node receives.
    pub rate_limit: Option<u64>,
    /// Whether the link compresses messages.
    pub compresses: bool,
}

/// A mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub name: String,
    /// The random number by which partitions recognize this mirror.
    pub(crate) token: u64,
    pub connection: Connection,
    pub patterns: Vec<TopicPattern>,
    pub created: WallTime,
    /// The source, from the first contact on.
    pub source_cluster: Option<ClusterId>,
    pub(crate) is_paused: bool,
    /// The reason why the mirror has stopped until it is resumed.
    pub(crate) failure: Option<String>,
    pub(crate) phase: Phase,
    /// The token of the other cluster's mirror, if this one was created by a failback from it.
    pub(crate) reverses: Option<u64>,
    /// The owner, which is a setting of its own.
    #[serde(skip)]
    pub(crate) owner: Option<Owner>,
}

/// The progress of a mirror's promotion. Append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Following,
    /// The planned promotion with this id may have made the source read-only.
    SwitchingOver(u64),
    /// Copying has ended for good, and the topics are being made writable.
    Promoting {
        is_forced: bool,
    },
    Promoted {
        is_forced: bool,
        at: WallTime,
    },
}

/// A mirror's latest promotion, until it has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) id: u64,
    /// The process that took the request.
    pub(crate) driver: (DiskId, Boot),
    /// The end of a switchover's timeout. In later stages, the start of the stage.
    pub(crate) due: WallTime,
    pub(crate) allows_differences: bool,
    pub(crate) rollback: Option<Rollback>,
}

/// The reason why a switchover was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rollback {
    pub(crate) reason: String,
    pub(crate) is_refusal: bool,
    /// Whether the source is writable again.
    pub(crate) is_done: bool,
}

/// An unfinished failback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailbackRecord {
    pub(crate) id: u64,
    /// The process that took the request.
    pub(crate) driver: (DiskId, Boot),
    pub(crate) started: WallTime,
    /// The mirror that it creates, and its owner.
    pub(crate) mirror: Mirror,
    pub(crate) owner: Option<Owner>,
    pub(crate) policy: DivergedPolicy,
    /// The reason why it has stopped until it is repeated.
    pub(crate) failure: Option<String>,
}

impl FailbackRecord {
    pub(crate) fn all(view: &View) -> impl Iterator<Item = Self> {
        let stored = view.settings.with_prefix(&SettingScope::Cluster, FAILBACK_PREFIX);
        stored.filter_map(|(_, value)| value.decode())
    }

    pub(crate) fn find(view: &View, name: &str) -> Option<Self> {
        Self::all(view).find(|record| record.mirror.name == name)
    }

    /// Whether it has neither ended nor been replaced by a later request.
    pub(crate) fn is_current(&self, view: &View) -> bool {
        Self::find(view, &self.mirror.name).is_some_and(|stored| stored.id == self.id)
    }

    pub(crate) fn key(&self) -> SettingKey {
        key(&format!("{FAILBACK_PREFIX}{}", self.mirror.name)).expect("the name was checked")
    }

    pub(crate) fn store(&self, level: u32) -> SettingUpdate {
        (self.key(), Some(SettingValue::encode(level, self)))
    }
}

/// The relation of a local topic to its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicLink {
    pub(crate) topic: TopicName,
    /// The source's partitions, by number.
    pub(crate) source_partitions: Vec<PartitionId>,
    /// A version of the source's metadata that has them. An older one proves no deletion.
    pub(crate) seen: ChangeIndex,
    #[serde(with = "crate::legacy")]
    pub(crate) failure: Option<TopicFailure>,
    /// The time until which offsets that the source has removed are passed over, after a resume.
    pub(crate) skips_until: WallTime,
    /// The ends at the promotion; empty before it.
    pub(crate) promoted: Vec<PartitionReport>,
    /// The local partitions at the promotion.
    pub(crate) promoted_partitions: Vec<PartitionId>,
}

/// The reason why a topic is no longer copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum TopicFailure {
    /// The source ends before the copy. It may reuse those offsets, so this is never cleared.
    #[error("the source has lost messages: {0}")]
    LostMessages(String),
    /// A failure that a resume clears.
    #[error("{0}")]
    Resumable(String),
}

/// One partition at its promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionReport {
    /// The offset after the last copied message.
    pub end: Offset,
    /// The highest end that the source is known to have had.
    pub source_end: Option<Offset>,
    /// Whether the source was read-only at that end.
    pub is_source_end_final: bool,
}

impl Mirror {
    pub(crate) fn all(view: &View) -> impl Iterator<Item = Self> {
        let stored = view.settings.with_prefix(&SettingScope::Cluster, DEFINITION_PREFIX);
        stored.filter_map(|(_, value)| Self::load(view, value))
    }

    pub(crate) fn find(view: &View, name: &str) -> Result<Self, ServiceError> {
        let found =
            key(&format!("{DEFINITION_PREFIX}{name}")).and_then(|key| view.settings.get(&key));
        let mirror = found.and_then(|value| Self::load(view, value));
        mirror.ok_or_else(|| ServiceError::NotFound(format!("mirror '{name}' does not exist")))
    }

    /// Returns this mirror in another view, but not a later one with the same name.
    pub(crate) fn reread(&self, view: &View) -> Result<Self, ServiceError> {
        let found = Self::find(view, &self.name)?;
        if found.token != self.token {
            return Err(ServiceError::Conflict(format!("mirror '{}' was replaced", self.name)));
        }
        Ok(found)
    }

    /// Whether the promotion has not passed the point from which it cannot be undone.
    pub(crate) fn follows(&self) -> bool {
        matches!(self.phase, Phase::Following | Phase::SwitchingOver(_))
    }

    pub(crate) fn attempt(&self, view: &View) -> Option<Attempt> {
        view.settings.get(&self.store_attempt(None, view.level).0)?.decode()
    }

    pub(crate) fn store_attempt(&self, attempt: Option<&Attempt>, level: u32) -> SettingUpdate {
        let key = key(&format!("mirrors.promotion.{:x}", self.token));
        (key.expect("a valid setting name"), attempt.map(|it| SettingValue::encode(level, it)))
    }

    /// Returns the stage of an unfinished promotion.
    pub(crate) fn stage(&self, view: &View) -> Option<PromotionStage> {
        let attempt = self.attempt(view);
        match self.phase {
            Phase::Following => {
                let rollback = attempt?.rollback?;
                if rollback.is_done { None } else { Some(PromotionStage::RollingBack) }
            }
            // An earlier release stored no deadline, so its switchover is given up at once.
            Phase::SwitchingOver(id) => {
                let own = attempt.filter(|attempt| attempt.id == id);
                let (deadline, allows_differences) =
                    own.map(|own| (own.due, own.allows_differences)).unwrap_or_default();
                Some(PromotionStage::SwitchingOver { deadline, allows_differences })
            }
            Phase::Promoting { .. } => Some(PromotionStage::Promoting),
            Phase::Promoted { .. } => None,
        }
    }

    /// Whether a topic matches the patterns, or holds the dead letters of one that does.
    pub(crate) fn wants(&self, topic: &TopicName) -> bool {
        origin_of(topic).is_some_and(|name| self.patterns.iter().any(|one| one.matches(&name)))
    }

    /// Returns the links of the topics that accept this mirror's copies.
    pub(crate) fn owned_links(&self, view: &View) -> Vec<TopicLink> {
        self.links(view).into_iter().filter(|link| self.owns(view, &link.topic)).collect()
    }

    /// Whether the mirror copies now.
    pub(crate) fn is_active(&self) -> bool {
        self.follows() && !self.is_paused && self.failure.is_none()
    }

    /// Whether a topic accepts this mirror's copies.
    pub(crate) fn owns(&self, view: &View, topic: &TopicName) -> bool {
        view.settings.write_mode(topic) == WriteMode::Mirror(self.token)
    }

    pub(crate) fn store(&self, level: u32) -> SettingUpdate {
        (self.key(), Some(SettingValue::encode(level, self)))
    }

    pub(crate) fn key(&self) -> SettingKey {
        key(&format!("{DEFINITION_PREFIX}{}", self.name)).expect("the name was checked")
    }

    /// Returns the links, sorted by topic.
    pub(crate) fn links(&self, view: &View) -> Vec<TopicLink> {
        let stored = view.settings.with_prefix(&SettingScope::Cluster, &self.link_prefix());
        let mut links: Vec<TopicLink> = stored.filter_map(|(_, value)| value.decode()).collect();
        links.sort_by(|one, other| one.topic.cmp(&other.topic));
        links
    }

    pub(crate) fn link(&self, view: &View, topic: &TopicName) -> Option<TopicLink> {
        view.settings.get(&self.link_key(topic))?.decode()
    }

    pub(crate) fn store_link(&self, link: &TopicLink, level: u32) -> SettingUpdate {
        (self.link_key(&link.topic), Some(SettingValue::encode(level, link)))
    }

    pub(crate) fn link_key(&self, topic: &TopicName) -> SettingKey {
        let hash = IdHash::of(topic.as_str().as_bytes()).0;
        key(&format!("{}{hash:x}", self.link_prefix())).expect("a valid setting name")
    }

    pub(crate) fn owner_key(&self) -> SettingKey {
        key(&format!("mirrors.owner.{:x}", self.token)).expect("a valid setting name")
    }

    /// Describes the mirror as an actor that writes `topics`.
    pub(crate) fn actor(&self, topics: Vec<TopicName>) -> Actor {
        Actor::new("mirror", &self.name, self.owner.clone(), Vec::new(), topics).of_admin()
    }

    fn load(view: &View, value: &SettingValue) -> Option<Self> {
        let mirror: Self = value.decode()?;
        Some(Self { owner: view.settings.owner_at(&mirror.owner_key()), ..mirror })
    }

    fn link_prefix(&self) -> String {
        format!("mirrors.topic.{:x}.", self.token)
    }
}

impl TopicLink {
    pub(crate) fn new(
        topic: TopicName,
        source_partitions: Vec<PartitionId>,
        seen: ChangeIndex,
    ) -> Self {
        Self {
            topic,
            source_partitions,
            seen,
            failure: None,
            skips_until: WallTime::default(),
            promoted: Vec::new(),
            promoted_partitions: Vec::new(),
        }
    }
}

/// Returns the topic itself, or the one whose dead letters it holds; `None` for other system
/// topics, which are never mirrored.
pub(crate) fn origin_of(topic: &TopicName) -> Option<TopicName> {
    let origin = topic.as_str().strip_prefix("_dead.").unwrap_or(topic.as_str());
    TopicName::parse_any(origin).ok().filter(|origin| !origin.is_system())
}

fn key(name: &str) -> Option<SettingKey> {
    Some(SettingKey { scope: SettingScope::Cluster, name: name.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use sprawl_core::cluster::metadata::FEATURE_LEVEL;

    use super::*;

    fn mirror(phase: Phase) -> Mirror {
        Mirror {
            name: "east".to_owned(),
            token: 1,
            connection: Connection {
                urls: Vec::new(),
                token_secret: None,
                ca_pem: None,
                rate_limit: None,
                compresses: false,
            },
            patterns: vec!["orders".parse().expect("a valid pattern")],
            created: WallTime(0),
            source_cluster: None,
            is_paused: false,
            failure: None,
            phase,
            reverses: None,
            owner: None,
        }
    }

    fn attempt(id: u64, rollback: Option<Rollback>) -> Attempt {
        let driver = (DiskId(1), Boot(1));
        Attempt { id, driver, due: WallTime(500), allows_differences: true, rollback }
    }

    fn view_with(update: SettingUpdate) -> View {
        let (key, value) = update;
        let mut view = View::default();
        view.settings.put(key, value);
        view
    }

    fn topic(name: &str) -> TopicName {
        TopicName::parse_any(name).expect("a valid name")
    }

    #[test]
    fn dead_letters_follow_their_topic_and_other_system_topics_are_not_copied() {
        let mirror = mirror(Phase::Following);
        assert!(mirror.wants(&topic("orders")));
        assert!(mirror.wants(&topic("_dead.orders")));
        assert!(!mirror.wants(&topic("_dead.payments")));
        assert_eq!(origin_of(&topic("_audit")), None);
    }

    #[test]
    fn mirror_copies_until_it_is_paused_fails_or_is_promoted() {
        assert!(mirror(Phase::Following).is_active());
        assert!(mirror(Phase::SwitchingOver(7)).is_active());
        assert!(!mirror(Phase::Promoting { is_forced: false }).is_active());
        let paused = Mirror { is_paused: true, ..mirror(Phase::Following) };
        assert!(!paused.is_active());
        let failed = Mirror { failure: Some("lost".to_owned()), ..mirror(Phase::Following) };
        assert!(!failed.is_active());
    }

    #[test]
    fn later_mirror_with_the_same_name_is_not_taken_for_the_old_one() {
        let old = mirror(Phase::Following);
        let new = Mirror { token: 2, ..old.clone() };
        assert!(old.reread(&view_with(old.store(FEATURE_LEVEL))).is_ok());
        assert!(matches!(
            old.reread(&view_with(new.store(FEATURE_LEVEL))),
            Err(ServiceError::Conflict(_))
        ));
    }

    #[test]
    fn switchover_takes_its_terms_only_from_its_own_attempt() {
        let mirror = mirror(Phase::SwitchingOver(7));
        let stage = |id| {
            mirror.stage(&view_with(mirror.store_attempt(Some(&attempt(id, None)), FEATURE_LEVEL)))
        };
        let own =
            PromotionStage::SwitchingOver { deadline: WallTime(500), allows_differences: true };
        assert_eq!(stage(7), Some(own));
        let expired =
            PromotionStage::SwitchingOver { deadline: WallTime(0), allows_differences: false };
        assert_eq!(stage(6), Some(expired));
    }

    #[test]
    fn rollback_lasts_until_the_source_is_writable_again() {
        let mirror = mirror(Phase::Following);
        let stage = |is_done| {
            let rollback = Rollback { reason: "late".to_owned(), is_refusal: false, is_done };
            let attempt = attempt(7, Some(rollback));
            mirror.stage(&view_with(mirror.store_attempt(Some(&attempt), FEATURE_LEVEL)))
        };
        assert_eq!(stage(false), Some(PromotionStage::RollingBack));
        assert_eq!(stage(true), None);
    }
}
