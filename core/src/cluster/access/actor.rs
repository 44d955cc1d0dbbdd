//! Actors: things that read and write topics on their owner's behalf, such as SQL jobs.

use super::owner::{Owner, Suspension};
use super::policy::AccessPolicy;
use super::role::{Action, ClusterAccess};
use crate::ids::TopicName;
use crate::time::WallTime;

/// An actor, and everything that its owner must be allowed to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// The kind, as clients see it.
    pub kind: &'static str,
    /// The name among the actors of its kind.
    pub name: String,
    /// `None` if it was created by an older release, or while authentication was off.
    pub owner: Option<Owner>,
    /// The topics that it reads.
    pub reads: Vec<TopicName>,
    /// The topics that it writes.
    pub writes: Vec<TopicName>,
    /// Whether only a cluster admin may run it.
    pub needs_admin: bool,
}

/// An amount of messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Their number.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
}

/// The traffic at which an actor should end its next step. An excess delays the step after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The limit on reads.
    pub read: Traffic,
    /// The limit on writes.
    pub write: Traffic,
}

impl Actor {
    /// Describes an actor that needs only grants on topics.
    #[must_use]
    pub fn new(
        kind: &'static str,
        name: &str,
        owner: Option<Owner>,
        reads: Vec<TopicName>,
        writes: Vec<TopicName>,
    ) -> Self {
        Self { kind, name: name.to_owned(), owner, reads, writes, needs_admin: false }
    }

    /// Requires the owner to be a cluster admin.
    #[must_use]
    pub fn of_admin(self) -> Self {
        Self { needs_admin: true, ..self }
    }

    /// Checks the owner's current grants. An actor without an owner passes.
    ///
    /// # Errors
    ///
    /// Returns the first permission that the owner lacks.
    pub fn check_grants(&self, policy: &AccessPolicy, now: WallTime) -> Result<(), Suspension> {
        let Some(owner) = &self.owner else { return Ok(()) };
        let granted = owner.permissions(policy, now)?;
        if self.needs_admin && granted.cluster() != ClusterAccess::Admin {
            return Err(Suspension::NotAdmin(owner.principal().clone()));
        }
        // The dead letters of the audit log are copies of its events.
        let has_events = self.reads.iter().any(|topic| topic.as_str() == "_dead._audit");
        let audit: Option<TopicName> = has_events.then(|| "_audit".parse().expect("a valid name"));
        let reads = self.reads.iter().chain(&audit).map(|topic| (Action::Consume, topic));
        let mut needs = reads.chain(self.writes.iter().map(|topic| (Action::Publish, topic)));
        let missing = needs.find(|(action, topic)| !granted.allows_topics(*action, topic.as_str()));
        missing.map_or(Ok(()), |(action, topic)| {
            Err(Suspension::Denied(owner.principal().clone(), action, topic.clone()))
        })
    }
}

impl Traffic {
    /// Creates an amount.
    #[must_use]
    pub const fn new(messages: u64, bytes: u64) -> Self {
        Self { messages, bytes }
    }

    /// Sums up messages with these sizes.
    pub fn of(sizes: impl Iterator<Item = usize>) -> Self {
        sizes
            .fold(Self::default(), |sum, size| Self::new(sum.messages + 1, sum.bytes + size as u64))
    }

    /// Returns whether the number or the size has reached that of `limit`.
    pub(crate) fn reaches(self, limit: Self) -> bool {
        self.messages >= limit.messages || self.bytes >= limit.bytes
    }
}

impl Allowance {
    /// The allowance of an actor to which no quota applies.
    pub const UNLIMITED: Self =
        Self { read: Traffic::new(u64::MAX, u64::MAX), write: Traffic::new(u64::MAX, u64::MAX) };
}
