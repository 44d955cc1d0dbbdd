//! The leader's side of registration: admits new and restarted nodes, and rejects copied data
//! directories.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Controller;
use crate::cluster::event::ControlEffect;
use crate::cluster::message::{JoinError, JoinResponse, Joined, MemberAddress};
use crate::cluster::metadata::{Change, Registration, RegistrationError, View};
use crate::ids::{Boot, ClusterId, DiskId};
use crate::small_limits::Limit;
use crate::time::{Now, Time};
use crate::zoo::is_planted;

/// The maximum number of pending registrations.
pub const JOINS_MAX: Limit<usize> = Limit::new(1_000, "pending-joins", &[2, 3]);
/// How long a pending registration is kept. The joining node retries sooner than that.
const PENDING_JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The recipient of a registration's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum JoinRequester {
    /// This node, which is registering itself.
    Me,
    /// The joining node, or the node that forwarded its request, with that node's boot.
    Other(DiskId, Boot),
}

#[derive(Debug)]
struct PendingJoin {
    registration: Registration,
    requester: JoinRequester,
    /// The time at which this entry expires.
    until: Time,
}

/// The registrations that were proposed and have not committed yet.
#[derive(Debug, Default)]
pub(super) struct PendingJoins {
    waiting: BTreeMap<DiskId, PendingJoin>,
}

impl PendingJoins {
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.waiting.retain(|_, join| join.until > now);
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

/// The state against which a registration request is checked.
#[derive(Clone, Copy)]
pub(in crate::cluster) struct JoinContext<'a> {
    pub(in crate::cluster) view: &'a View,
    pub(in crate::cluster) now: Now,
    /// Cluster time in microseconds, if it is known.
    pub(in crate::cluster) time: Option<u64>,
}

impl Controller {
    /// Handles a registration request. Returns the outcome if it is known immediately; otherwise
    /// [`Controller::take_decided_joins`] returns it later.
    pub(in crate::cluster) fn join(
        &mut self,
        registration: &Registration,
        cluster: Option<ClusterId>,
        requester: JoinRequester,
        ctx: JoinContext<'_>,
        effects: &mut Vec<ControlEffect>,
    ) -> Option<JoinResponse> {
        let JoinContext { view, now, time } = ctx;
        if let Some(joined) = outcome_if_registered(view, registration, time) {
            return Some(joined);
        }
        if let (Some(theirs), Some(ours)) = (cluster, view.cluster)
            && theirs != ours
        {
            return Some(JoinResponse::Refused(JoinError::OtherCluster(theirs, ours)));
        }
        // A single node does not tick, so old entries are expired here.
        self.joins.expire(now.since_start);
        let pending = self.joins.waiting.get(&registration.disk);
        if pending.is_some_and(|join| join.registration == *registration) {
            return None;
        }
        // The first node to register gets the bootstrap node's Raft id, so no other node may be
        // first. The joining node is admitted on a retry.
        if view.nodes.is_empty() && !matches!(requester, JoinRequester::Me) {
            return Some(JoinResponse::Retry);
        }
        let error = view.unfit(registration);
        let is_known = view.nodes.contains_key(&registration.disk);
        let mut replaced = None;
        match error {
            None => {}
            Some(RegistrationError::Unfounded) => return Some(JoinResponse::Retry),
            Some(RegistrationError::Name(other)) if !self.is_alive(other, now) => {
                let alone = view.partitions_lost_with(other);
                if alone > 0 {
                    let refused = JoinError::HoldsAlone(registration.name.clone(), alone);
                    return Some(JoinResponse::Refused(refused));
                }
                if is_known && !view.can_spare(other) {
                    return Some(JoinResponse::Refused(JoinError::NameNeeded(
                        registration.name.clone(),
                    )));
                }
                replaced = view.nodes.get(&other).map(|node| (other, node.boot));
            }
            Some(error) => {
                return join_error(view, registration, &error).map(JoinResponse::Refused);
            }
        }
        if let Some(copied) = self.copied_directory_error(view, registration, now) {
            return Some(JoinResponse::Refused(copied));
        }
        if JOINS_MAX.is_reached(self.joins.waiting.len()) {
            return Some(JoinResponse::Retry);
        }
        let by = registration.clone();
        let changes = match replaced {
            // A registered node takes over another node's name, so the cluster shrinks by one.
            Some((disk, boot)) if is_known => {
                vec![Change::Retire { disk, boot }, Change::Register(by)]
            }
            Some((disk, boot)) => vec![Change::Replace { disk, boot, by }],
            None => vec![Change::Register(by)],
        };
        effects.extend(changes.into_iter().map(ControlEffect::Decide));
        let until = now.since_start + PENDING_JOIN_TIMEOUT;
        self.joins.waiting.insert(
            registration.disk,
            PendingJoin { registration: registration.clone(), requester, until },
        );
        None
    }

    /// Removes and returns the pending registrations that `view` has decided.
    pub(in crate::cluster) fn take_decided_joins(
        &mut self,
        view: &View,
        time: Option<u64>,
    ) -> Vec<(DiskId, Boot, JoinRequester, JoinResponse)> {
        let mut decided = Vec::new();
        self.joins.waiting.retain(|disk, join| {
            let outcome = outcome_if_registered(view, &join.registration, time).or_else(|| {
                // A name that is still taken may be about to be released.
                let error = view.unfit(&join.registration);
                let error = error.filter(|error| !matches!(error, RegistrationError::Name(_)));
                error
                    .and_then(|error| join_error(view, &join.registration, &error))
                    .map(JoinResponse::Refused)
            });
            match outcome {
                None => true,
                Some(outcome) => {
                    decided.push((*disk, join.registration.boot, join.requester, outcome));
                    false
                }
            }
        });
        decided
    }

    /// Returns an error if the previous boot of this disk id is still alive at another address.
    fn copied_directory_error(
        &self,
        view: &View,
        registration: &Registration,
        now: Now,
    ) -> Option<JoinError> {
        let node = view.nodes.get(&registration.disk)?;
        let is_alive = registration.disk != self.me && self.is_alive(registration.disk, now);
        let is_copied =
            is_alive && node.address != registration.address && !is_planted("copies-taken-in");
        is_copied.then_some(JoinError::Copied(node.address))
    }

    fn is_alive(&self, disk: DiskId, now: Now) -> bool {
        disk == self.me || self.sessions.is_live(disk, now)
    }
}

/// Returns a successful outcome if the metadata already has this registration. Any node, not only
/// the Raft leader, may send that outcome.
pub(in crate::cluster) fn outcome_if_registered(
    view: &View,
    registration: &Registration,
    time: Option<u64>,
) -> Option<JoinResponse> {
    is_registered(view, registration).then(|| joined_outcome(view, registration, time))
}

/// Returns whether the metadata has registered exactly this boot and process.
pub(in crate::cluster) fn is_registered(view: &View, registration: &Registration) -> bool {
    let node = view.nodes.get(&registration.disk);
    node.is_some_and(|node| node.boot == registration.boot && node.run == registration.run)
}

fn joined_outcome(view: &View, registration: &Registration, time: Option<u64>) -> JoinResponse {
    let address = |(disk, node): (&DiskId, &std::sync::Arc<crate::cluster::metadata::Node>)| {
        MemberAddress { node: node.id, disk: *disk, address: node.address }
    };
    JoinResponse::Joined(Joined {
        node: view.nodes[&registration.disk].id,
        cluster: view.cluster.expect("nodes register only after the cluster is bootstrapped"),
        index: view.version,
        time,
        members: view.nodes.iter().map(address).collect(),
    })
}

/// Converts a registration error to the error for the joining node; `None` before the cluster is
/// bootstrapped.
fn join_error(
    view: &View,
    registration: &Registration,
    error: &RegistrationError,
) -> Option<JoinError> {
    Some(match error {
        RegistrationError::Unfounded => return None,
        RegistrationError::Retired => JoinError::Retired,
        RegistrationError::Boot(known) => {
            JoinError::OldBoot { asked: registration.boot, known: *known }
        }
        RegistrationError::Name(other) => {
            JoinError::NameTaken(registration.name.clone(), view.nodes.get(other)?.address)
        }
        RegistrationError::Full => JoinError::Full,
        RegistrationError::Level(level) => JoinError::Level(*level),
        RegistrationError::Range => JoinError::Range,
    })
}
