//! The check of actors against their owners' current grants and quotas, and its reports.
//!
//! A suspension is not stored. Every node derives it from the metadata and from its measurement of
//! stored bytes, so it ends with its cause, and a failover cannot forget it.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use sprawl_core::cluster::access::{AccessName, Actor, Allowance, Owner, Suspension};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{Source, TopicName};

use crate::authorization::{HIDDEN_NAME, Need, Visibility};
use crate::quotas::lock;
use crate::{Caller, Protocol, Service, ServiceError, Shared};

/// The interval at which an actor that waits is checked again.
pub const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A function that describes all actors of one kind.
pub type ActorSource = Arc<dyn Fn(&Service, &View) -> Vec<ActorStatus> + Send + Sync>;

/// The reason why an actor may not take a step now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The actor waits until someone removes the cause.
    Suspended(Suspension),
    /// The actor waits for a rate quota, or for the next measurement of stored bytes.
    Throttled,
}

/// An actor, and the result of its check.
#[derive(Clone, Debug)]
pub struct ActorStatus {
    /// The actor.
    pub actor: Actor,
    /// The reason why it may not run.
    pub suspension: Option<Suspension>,
    /// The quotas that limit its rate.
    pub rate_quotas: Vec<AccessName>,
    /// Whether a user has paused it. Its suspension then needs no attention.
    pub is_paused: bool,
}

/// A reference to a service, for something that the service's own node holds.
#[derive(Clone, Debug)]
pub struct WeakService(Weak<Shared>);

/// The kinds of actors of a node.
#[derive(Default)]
pub(crate) struct ActorSources(Mutex<Vec<ActorSource>>);

impl Service {
    /// Returns a reference that does not keep the service alive.
    pub fn downgrade(&self) -> WeakService {
        WeakService(Arc::downgrade(&self.0))
    }
}

/// The checks of actors against the grants and quotas of their owners.
#[derive(Clone, Copy, Debug)]
pub struct Actors<'a> {
    service: &'a Service,
    sources: &'a ActorSources,
}

impl<'a> Actors<'a> {
    pub(crate) fn new(service: &'a Service, sources: &'a ActorSources) -> Self {
        Self { service, sources }
    }

    /// Returns the owner of whatever the caller creates; `None` if authentication is off.
    pub fn owner_for(self, caller: &Caller) -> Result<Option<Owner>, ServiceError> {
        if self.service.access().permissions(caller)?.is_none() {
            return Ok(None);
        }
        let owner = caller
            .identity
            .as_ref()
            .and_then(|one| Owner::of(one, self.service.view().settings.access()));
        let revoked = || ServiceError::Unauthenticated("the credential was revoked".to_owned());
        owner.map(Some).ok_or_else(revoked)
    }

    /// Returns the caller as the new owner of an existing actor.
    pub fn new_owner(self, caller: &Caller) -> Result<Owner, ServiceError> {
        let detail = "authentication is off, so there is no principal that could be the owner";
        self.owner_for(caller)?.ok_or_else(|| ServiceError::Conflict(detail.to_owned()))
    }

    /// Returns whether the caller has a valid credential of `owner`.
    pub fn is_owner(self, caller: &Caller, owner: Option<&Owner>) -> bool {
        let own = self.owner_for(caller).ok().flatten();
        own.zip(owner).is_some_and(|(own, owner)| own.is_same_as(owner))
    }

    /// Returns the caller whose quotas an actor uses: the anonymous one if authentication is off,
    /// and otherwise its owner, if it has one.
    pub(crate) fn acting_caller(self, owner: Option<&Owner>) -> Option<Caller> {
        let identity = match self.service.access().checks_permissions() {
            true => Some(Arc::new(owner?.identity(self.service.view().settings.access())?)),
            false => None,
        };
        let address = Ipv4Addr::UNSPECIFIED.into();
        Some(Caller {
            source: Source(0),
            protocol: Protocol::Http,
            address,
            identity,
            lent: None,
            client_id: None,
        })
    }

    /// Checks an actor's grants against this node's newest view. A check between reading messages
    /// and passing them on stops all that were published after a revocation.
    pub fn check_grants(self, actor: &Actor) -> Result<(), Suspension> {
        match self.service.access().checks_permissions() {
            true => actor.check_grants(self.service.view().settings.access(), self.service.now()),
            false => Ok(()),
        }
    }

    /// Checks an actor's grants and quotas before a step.
    pub fn admit(self, actor: &Actor) -> Result<Allowance, Hold> {
        self.check_grants(actor).map_err(Hold::Suspended)?;
        self.service.quotas().actor_allowance(actor)
    }

    /// Waits until an actor may take a step.
    pub async fn admitted(self, actor: &Actor) -> Allowance {
        loop {
            match self.admit(actor) {
                Ok(allowance) => return allowance,
                Err(_) => tokio::time::sleep(RECHECK_INTERVAL).await,
            }
        }
    }

    /// Checks an actor for a report. This charges and counts nothing.
    pub fn status(self, actor: Actor, is_paused: bool) -> ActorStatus {
        let (exhausted, rate_quotas) = self.service.quotas().actor_quotas(&actor);
        let suspension = self.check_grants(&actor).err().or(exhausted);
        ActorStatus { actor, suspension, rate_quotas, is_paused }
    }

    /// Adds a kind of actors to the listing, the health checks and the metrics. `source` must not
    /// hold the service, which would then never be dropped.
    pub fn register(self, source: ActorSource) {
        lock(&self.sources.0).push(source);
    }

    /// Returns all actors. Checks no permission.
    pub fn all(self) -> Vec<ActorStatus> {
        let sources = lock(&self.sources.0).clone();
        let view = self.service.view();
        sources.iter().flat_map(|source| source(self.service, &view)).collect()
    }

    /// Lists the actors that the caller owns, or that use a topic that it may see; with `topic`,
    /// only those that use it. The other topics of another owner's actor stay hidden, and so does
    /// its name if the caller could not describe it.
    pub async fn list(
        self,
        caller: &Caller,
        topic: Option<&TopicName>,
    ) -> Result<Vec<ActorStatus>, ServiceError> {
        topic.map_or(Ok(()), |name| {
            self.service.access().authorize(caller, Need::DescribeTopic(name.as_str()))
        })?;
        let visible = self.service.access().visibility(caller)?;
        self.service.catch_up_view().await;
        let mut all = self.all();
        all.retain_mut(|status| {
            let is_open =
                visible.is_complete() || self.is_owner(caller, status.actor.owner.as_ref());
            if !is_open {
                if !is_name_visible(&status.actor, &visible) {
                    HIDDEN_NAME.clone_into(&mut status.actor.name);
                }
                status.redact(&visible);
            }
            let actor = &status.actor;
            let mut used = actor.reads.iter().chain(&actor.writes);
            match topic {
                Some(topic) => used.any(|name| name == topic),
                None => is_open || used.next().is_some(),
            }
        });
        Ok(all)
    }
}

impl WeakService {
    /// Returns the service, unless it has ended.
    pub fn upgrade(&self) -> Option<Service> {
        self.0.upgrade().map(Service)
    }
}

impl ActorStatus {
    /// Removes the owner's quotas, and the topics that another principal may not see.
    pub fn redact(&mut self, visible: &Visibility) {
        let is_visible = |name: &TopicName| visible.has_topic(name);
        self.actor.reads.retain(is_visible);
        self.actor.writes.retain(is_visible);
        self.rate_quotas.clear();
        self.suspension = self.suspension.take().map(|cause| cause.redact(is_visible));
    }

    /// Returns the suspension, unless a user has paused the actor anyway.
    pub fn obstacle(&self) -> Option<&Suspension> {
        if self.is_paused { None } else { self.suspension.as_ref() }
    }
}

/// Returns whether the listing of an actor's own kind shows it to a caller that is neither its
/// owner nor a monitor.
fn is_name_visible(actor: &Actor, visible: &Visibility) -> bool {
    let deciding = match actor.kind {
        // A job writes its output, and then its errors topic.
        "job" => actor.writes.get(..1),
        // A source writes the topics of its tables, and then its dead-letter topic.
        "connector" if actor.reads.is_empty() => actor.writes.split_last().map(|(_, rest)| rest),
        "connector" | "dead_letters" => Some(actor.reads.as_slice()),
        _ => None,
    };
    deciding.unwrap_or_default().iter().any(|topic| visible.has_topic(topic))
}

impl std::fmt::Debug for ActorSources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ActorSources")
    }
}
