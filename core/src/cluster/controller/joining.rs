//! The leader's side of registration: admits new and restarted nodes, and rejects copied data
//! directories.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Controller;
use crate::cluster::event::ControlEffect;
use crate::cluster::message::{JoinRefused, Joined, MemberAddress};
use crate::cluster::metadata::{Change, Registration, Unfit, View};
use crate::ids::{Boot, ClusterId, DiskId};
use crate::time::{Now, Time};
use crate::zoo::{Bug, planted};

/// The maximum number of pending registrations.
pub const JOINS_MAX: usize = 1_000;
/// The time for which a pending registration is kept. By then its node has retried.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// The recipient of a registration's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Asker {
    /// This node, which is registering itself.
    Me,
    /// The joining node, or the node that forwarded its request, with that node's boot.
    Other(DiskId, Boot),
}

/// The outcome of a registration.
#[derive(Debug)]
pub(in crate::cluster) enum Outcome {
    Joined(Joined),
    Refused(JoinRefused),
    /// The registration cannot be decided now, and the node should retry.
    Later,
}

#[derive(Debug)]
struct Join {
    said: Registration,
    asker: Asker,
    /// The time at which this entry expires.
    until: Time,
}

/// The registrations that were proposed and have not committed yet.
#[derive(Debug, Default)]
pub(super) struct Joins {
    waiting: BTreeMap<DiskId, Join>,
}

impl Joins {
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    pub(super) fn forget(&mut self, now: Time) {
        self.waiting.retain(|_, join| join.until > now);
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl Controller {
    /// Handles a registration request. Returns the outcome if it is known immediately; otherwise
    /// [`Controller::take_decided_joins`] returns it later.
    pub(in crate::cluster) fn join(
        &mut self,
        said: &Registration,
        cluster: Option<ClusterId>,
        asker: Asker,
        (view, now, time): (&View, Now, Option<u64>),
        effects: &mut Vec<ControlEffect>,
    ) -> Option<Outcome> {
        if let Some(joined) = already(view, said, time) {
            return Some(joined);
        }
        if let (Some(theirs), Some(ours)) = (cluster, view.cluster)
            && theirs != ours
        {
            return Some(Outcome::Refused(JoinRefused::OtherCluster(theirs, ours)));
        }
        // A single node does not tick, so old entries are expired here.
        self.joins.forget(now.since_start);
        let waits = self.joins.waiting.get(&said.disk);
        if waits.is_some_and(|join| join.said == *said) {
            return None;
        }
        // The first node to register gets the bootstrap node's Raft id, so no other node may be
        // first. The joining node is admitted on a retry.
        if view.nodes.is_empty() && !matches!(asker, Asker::Me) {
            return Some(Outcome::Later);
        }
        let unfit = view.unfit(said);
        let is_known = view.nodes.contains_key(&said.disk);
        let mut replaced = None;
        match unfit {
            None => {}
            Some(Unfit::Unfounded) => return Some(Outcome::Later),
            Some(Unfit::Name(other)) if !self.lives(other, now) => {
                let alone = view.alone_on(other);
                if alone > 0 {
                    let refused = JoinRefused::HoldsAlone(said.name.clone(), alone);
                    return Some(Outcome::Refused(refused));
                }
                if is_known && !view.can_spare(other) {
                    return Some(Outcome::Refused(JoinRefused::NameNeeded(said.name.clone())));
                }
                replaced = view.nodes.get(&other).map(|node| (other, node.boot));
            }
            Some(unfit) => return refused(view, said, &unfit).map(Outcome::Refused),
        }
        if let Some(copied) = self.copied(view, said, now) {
            return Some(Outcome::Refused(copied));
        }
        if self.joins.waiting.len() >= JOINS_MAX {
            return Some(Outcome::Later);
        }
        let by = said.clone();
        let changes = match replaced {
            // A registered node takes over another node's name, so the cluster shrinks by one.
            Some((disk, boot)) if is_known => {
                vec![Change::Retire { disk, boot }, Change::Register(by)]
            }
            Some((disk, boot)) => vec![Change::Replace { disk, boot, by }],
            None => vec![Change::Register(by)],
        };
        effects.extend(changes.into_iter().map(ControlEffect::Decide));
        let until = now.since_start + ANSWER_WAIT;
        self.joins.waiting.insert(said.disk, Join { said: said.clone(), asker, until });
        None
    }

    /// Removes and returns the pending registrations that `view` has decided.
    pub(in crate::cluster) fn settled(
        &mut self,
        view: &View,
        time: Option<u64>,
    ) -> Vec<(DiskId, Boot, Asker, Outcome)> {
        let mut settled = Vec::new();
        self.joins.waiting.retain(|disk, join| {
            let verdict = already(view, &join.said, time).or_else(|| {
                // A name that is still taken may be about to be released.
                let unfit = view.unfit(&join.said);
                let unfit = unfit.filter(|unfit| !matches!(unfit, Unfit::Name(_)));
                unfit.and_then(|unfit| refused(view, &join.said, &unfit)).map(Outcome::Refused)
            });
            match verdict {
                None => true,
                Some(verdict) => {
                    settled.push((*disk, join.said.boot, join.asker, verdict));
                    false
                }
            }
        });
        settled
    }

    /// Returns an error if the previous boot of this disk id is still alive at another address.
    fn copied(&self, view: &View, said: &Registration, now: Now) -> Option<JoinRefused> {
        let node = view.nodes.get(&said.disk)?;
        let lives = said.disk != self.me && self.lives(said.disk, now);
        let is_copied = lives && node.address != said.address && !planted(Bug::CopiesTakenIn);
        is_copied.then_some(JoinRefused::Copied(node.address))
    }

    fn lives(&self, disk: DiskId, now: Now) -> bool {
        disk == self.me || self.sessions.is_live(disk, now)
    }
}

/// Returns the success outcome if this boot is already registered. Any node may send it.
pub(in crate::cluster) fn already(
    view: &View,
    said: &Registration,
    time: Option<u64>,
) -> Option<Outcome> {
    is_registered(view, said).then(|| joined(view, said, time))
}

/// Returns whether the metadata has registered exactly this boot and process.
pub(in crate::cluster) fn is_registered(view: &View, said: &Registration) -> bool {
    let node = view.nodes.get(&said.disk);
    node.is_some_and(|node| node.boot == said.boot && node.run == said.run)
}

fn joined(view: &View, said: &Registration, time: Option<u64>) -> Outcome {
    let address = |(disk, node): (&DiskId, &std::sync::Arc<crate::cluster::metadata::Node>)| {
        MemberAddress { node: node.id, disk: *disk, address: node.address }
    };
    Outcome::Joined(Joined {
        node: view.nodes[&said.disk].id,
        cluster: view.cluster.expect("nodes register only after the cluster is bootstrapped"),
        index: view.version,
        time,
        members: view.nodes.iter().map(address).collect(),
    })
}

/// Converts a registration error to the error for the joining node; `None` before the cluster is
/// bootstrapped.
fn refused(view: &View, said: &Registration, unfit: &Unfit) -> Option<JoinRefused> {
    Some(match unfit {
        Unfit::Unfounded => return None,
        Unfit::Retired => JoinRefused::Retired,
        Unfit::Boot(known) => JoinRefused::OldBoot { asked: said.boot, known: *known },
        Unfit::Name(other) => {
            JoinRefused::NameTaken(said.name.clone(), view.nodes.get(other)?.address)
        }
        Unfit::Full => JoinRefused::Full,
        Unfit::Level(level) => JoinRefused::Level(*level),
        Unfit::Range => JoinRefused::Range,
    })
}
