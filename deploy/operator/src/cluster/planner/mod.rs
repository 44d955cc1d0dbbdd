//! Chooses the next step for a cluster from its observed state. Pure: it does no I/O, and remembers
//! nothing, so the operator can be killed between any two steps.
//!
//! The steps keep these invariants:
//!
//! 1. A pod is removed only if the controller does not list its node. A listed node that has no pod
//!    gets one back.
//! 2. A claim is marked before its node is decommissioned. From then on the decommission is
//!    completed, whatever the target is, and the directory is never used again.
//! 3. A serving node is restarted only if all nodes are healthy and every ISR is complete.
//! 4. Nothing is done to a cluster other than the recorded one, until a person accepts it.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::names;
use crate::sprawl::{ClusterView, Member};

const VOTERS_MAX: usize = 11;

/// The state of a cluster at one moment.
#[derive(Clone, Debug)]
pub struct Observed {
    pub name: String,
    /// The size of the StatefulSet.
    pub replicas: u32,
    /// Whether the StatefulSet controller has seen the latest pod template.
    pub is_template_current: bool,
    /// The id in the status, which is set once the cluster has had a controller.
    pub cluster_id: Option<String>,
    /// The id that a person has accepted in place of the recorded ones.
    pub accepted_cluster_id: Option<String>,
    pub pods: BTreeMap<u32, PodState>,
    pub claims: BTreeMap<u32, ClaimState>,
}

#[derive(Clone, Debug)]
pub struct PodState {
    pub is_ready: bool,
    pub is_terminating: bool,
    /// Whether the pod differs from the template.
    pub is_outdated: bool,
    /// The node's view of the cluster, or the reason why it gave none.
    pub view: Result<ClusterView, String>,
    /// The reason to doubt that the node can use its object store. Read only during a rollout.
    pub store_problem: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct ClaimState {
    /// Whether the claim is marked for decommission.
    pub is_marked: bool,
    pub is_terminating: bool,
    /// The cluster whose data the claim holds.
    pub cluster_id: Option<String>,
    /// A metadata version of that cluster in which the claim's current directory was a member.
    pub joined_version: Option<u64>,
}

/// The next action. Numbers are ordinals, except in `Resize`.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// The cluster matches its spec, and is healthy.
    Done,
    /// Nothing is safe to do yet, for this reason.
    Wait(String),
    /// Nodes or claims belong to different clusters, which needs a person.
    Halt(String),
    /// Sets the size of the StatefulSet.
    Resize(u32),
    /// Marks a claim for decommission.
    Mark(u32),
    Decommission(u32),
    /// Gives the claim of a former member a new directory, so that its pod joins as a new node.
    Reuse(u32),
    DeleteClaim(u32),
    /// Deletes a pod that serves nothing.
    Replace(u32),
    /// Evicts a serving pod.
    Restart(u32),
}

/// The reason why no working node may be removed or restarted yet.
#[derive(Debug, thiserror::Error)]
enum WaitReason {
    #[error("{explanation}")]
    NoController { explanation: String },
    #[error("{0} is handing over its replicas")]
    NodeLeaving(String),
    #[error("the StatefulSet controller has not seen the latest change")]
    StaleTemplate,
    #[error("pod {0} is stopping")]
    PodStopping(String),
    #[error("pod {0} is not ready")]
    PodNotReady(String),
    #[error("{explanation}")]
    NoView { explanation: String },
    #[error("{explanation}")]
    StoreProblem { explanation: String },
    #[error("{0} has not joined the cluster")]
    NotJoined(String),
    #[error("the controller does not see {0} as healthy")]
    Unhealthy(String),
    #[error("{0} partitions are under-replicated")]
    UnderReplicated(u64),
    #[error("{0} partitions have no leader")]
    Leaderless(u64),
    #[error("the metadata group has {voters} of {wanted} voters")]
    TooFewVoters { voters: usize, wanted: usize },
}

/// Returns the next step towards `target` nodes with the current template.
pub fn plan(observed: &Observed, target: u32, deletes_claims: bool) -> Step {
    let step = observed
        .split()
        .map(Step::Halt)
        .or_else(|| observed.restore_members())
        .or_else(|| if deletes_claims { observed.delete_claims() } else { None })
        .or_else(|| observed.continue_decommissions(target))
        .or_else(|| observed.grow(target))
        .or_else(|| observed.replace_broken_pod());
    if let Some(step) = step {
        return step;
    }
    observed.disrupt(target).unwrap_or_else(|reason| Step::Wait(reason.to_string()))
}

/// Returns the reason that describes a cluster which is not done.
pub fn phase(observed: &Observed, target: u32) -> &'static str {
    let is_joining = |ordinal| observed.controller().is_some() && !observed.is_member(ordinal);
    if observed.cluster_id.is_none() && observed.controller().is_none() {
        "Creating"
    } else if target < observed.replicas || observed.marked().any(|one| one < observed.replicas) {
        "ScalingDown"
    } else if target > observed.replicas {
        "ScalingUp"
    } else if observed.pods.values().any(|pod| pod.is_outdated) {
        "Upgrading"
    } else if (0..observed.replicas).any(is_joining) {
        "ScalingUp"
    } else {
        "Recovering"
    }
}

impl Observed {
    /// Returns the controller's view, which alone is known to be current.
    pub fn controller(&self) -> Option<&ClusterView> {
        self.views().filter(|view| view.is_controller).max_by_key(|view| view.metadata_version)
    }

    /// Explains why no node reports being the controller.
    pub fn missing_controller(&self) -> String {
        match self.pods.values().find_map(|pod| pod.view.as_ref().err()) {
            Some(error) => format!("the cluster has no controller: {error}"),
            None => "the cluster has no controller".into(),
        }
    }

    /// Explains why the nodes are not, or not all, of the recorded cluster.
    pub fn split(&self) -> Option<String> {
        let mut joined = self.views().filter(|view| view.cluster_id.is_some());
        let first = joined.next()?;
        let name = &first.node_id;
        let id = first.cluster_id.as_ref()?;
        if let Some(other) = joined.find(|view| view.cluster_id != first.cluster_id) {
            return Some(format!("{name} and {} belong to different clusters", other.node_id));
        }
        if self.accepted_cluster_id.as_ref() == Some(id) {
            return None;
        }
        let claims = self.claims.values().filter_map(|claim| claim.cluster_id.as_ref());
        let recorded = claims.chain(&self.cluster_id).find(|recorded| *recorded != id)?;
        Some(format!(
            "{name} belongs to cluster {id}, but the claims or the status record cluster \
             {recorded}; restore its volumes, or give up its data with the annotation {}={id}",
            names::ACCEPT_CLUSTER_ID
        ))
    }

    /// Returns the members whose claims do not record that yet, with the view that lists them.
    pub fn unrecorded(&self) -> Vec<(u32, &ClusterView)> {
        let Some(view) = self.controller() else { return Vec::new() };
        if self.split().is_some() {
            return Vec::new();
        }
        let is_unrecorded = |(ordinal, claim): &(&u32, &ClaimState)| {
            let own = self.pods.get(ordinal).and_then(|pod| pod.view.as_ref().ok());
            let has_joined = own.is_some_and(|own| own.registered) && self.is_member(**ordinal);
            has_joined && (claim.joined_version.is_none() || claim.cluster_id != view.cluster_id)
        };
        self.claims.iter().filter(is_unrecorded).map(|(ordinal, _)| (*ordinal, view)).collect()
    }

    /// Gives pods back to members beyond the StatefulSet, which may be needed for a quorum.
    fn restore_members(&self) -> Option<Step> {
        let view = self.controller().or(self.views().max_by_key(|view| view.metadata_version))?;
        let highest = view.nodes.iter().filter_map(|member| self.ordinal(member)).max()?;
        (highest >= self.replicas).then_some(Step::Resize(highest + 1))
    }

    fn delete_claims(&self) -> Option<Step> {
        let is_unused = |ordinal: &u32| {
            *ordinal >= self.replicas && !self.pods.contains_key(ordinal) && self.has_left(*ordinal)
        };
        let id = &self.controller()?.cluster_id;
        let is_foreign = |ordinal: &u32| {
            let recorded = &self.claims[ordinal].cluster_id;
            recorded.is_some() && recorded != id
        };
        self.marked().filter(|ordinal| !is_foreign(ordinal)).find(is_unused).map(Step::DeleteClaim)
    }

    fn continue_decommissions(&self, target: u32) -> Option<Step> {
        for member in &self.controller()?.nodes {
            let Some(ordinal) = self.ordinal(member) else { continue };
            match (self.is_marked(ordinal), member.leaving.is_some()) {
                (true, false) => return Some(Step::Decommission(ordinal)),
                // The decommission was requested through the API.
                (false, true) => return Some(Step::Mark(ordinal)),
                _ => {}
            }
        }
        let highest = self.replicas.checked_sub(1)?;
        if highest >= target && !self.is_member(highest) {
            // A node that has not joined may yet do so; the mark then has it decommissioned.
            let is_marked = self.is_marked(highest);
            return Some(if is_marked { Step::Resize(highest) } else { Step::Mark(highest) });
        }
        let is_needed = |ordinal: &u32| {
            // A pod that is being removed must be gone before its claim gets a new directory.
            let is_removed = *ordinal >= self.replicas && self.pods.contains_key(ordinal);
            *ordinal < target && self.has_left(*ordinal) && !is_removed
        };
        self.marked().chain(self.departed()).find(is_needed).map(Step::Reuse)
    }

    fn grow(&self, target: u32) -> Option<Step> {
        if target <= self.replicas {
            return None;
        }
        let is_blocked = |ordinal: &u32| {
            let is_terminating = self.claims.get(ordinal).is_some_and(|claim| claim.is_terminating);
            is_terminating || self.pods.contains_key(ordinal)
        };
        Some(match (self.replicas..target).find(is_blocked) {
            Some(old) => {
                Step::Wait(format!("the old pod or claim of {} still exists", self.pod(old)))
            }
            None => Step::Resize(target),
        })
    }

    /// Replaces an outdated pod that serves nothing, so that a corrected spec can repair it.
    fn replace_broken_pod(&self) -> Option<Step> {
        if !self.is_template_current || self.pods.values().any(|pod| pod.is_terminating) {
            return None;
        }
        let is_broken = |ordinal: u32, pod: &PodState| {
            let is_serving = match self.member(ordinal) {
                Some(member) => member.down_since.is_none(),
                None => pod.view.as_ref().is_ok_and(|view| view.registered),
            };
            pod.is_outdated && !pod.is_ready && !is_serving
        };
        let mut pods = self.pods.range(..self.replicas).rev();
        pods.find(|(ordinal, pod)| is_broken(**ordinal, pod)).map(|(one, _)| Step::Replace(*one))
    }

    /// Starts to remove or restart a working node, or returns the reason to wait.
    fn disrupt(&self, target: u32) -> Result<Step, WaitReason> {
        let Some(controller) = self.controller() else {
            return Err(WaitReason::NoController { explanation: self.missing_controller() });
        };
        if let Some(member) = controller.nodes.iter().find(|member| member.leaving.is_some()) {
            return Err(WaitReason::NodeLeaving(member.node_id.clone()));
        }
        if target < self.replicas {
            let highest = self.replicas - 1;
            let is_down = self.member(highest).is_some_and(|member| member.down_since.is_some());
            let staying = (0..highest).filter(|one| *one < target || self.is_member(*one));
            self.check_nodes(staying, false)?;
            // The replicas of a dead node may be replaced only by decommissioning it.
            if !is_down {
                self.check_replication(controller)?;
            }
            return Ok(Step::Mark(highest));
        }
        self.check_nodes(0..self.replicas, true)?;
        self.check_replication(controller)?;
        if !self.is_template_current {
            return Err(WaitReason::StaleTemplate);
        }
        if let Some((old, _)) = self.pods.range(self.replicas..).next() {
            return Err(WaitReason::PodStopping(self.pod(*old)));
        }
        self.restart_next(controller)
    }

    /// Chooses an outdated pod. Impaired ones go first, because the new template may repair them.
    fn restart_next(&self, controller: &ClusterView) -> Result<Step, WaitReason> {
        let outdated = self.pods.iter().filter(|(_, pod)| pod.is_outdated);
        let next = outdated.max_by_key(|(ordinal, pod)| {
            let is_controller = self.pod(**ordinal) == controller.node_id;
            (pod.view.is_err(), pod.store_problem.is_some(), !is_controller, **ordinal)
        });
        let Some((ordinal, _)) = next else { return Ok(Step::Done) };
        // The new template may have broken access to the store, so it must not reach more pods.
        let mut updated = self.pods.values().filter(|pod| !pod.is_outdated);
        if let Some(explanation) = updated.find_map(|pod| pod.store_problem.clone()) {
            return Err(WaitReason::StoreProblem { explanation });
        }
        Ok(Step::Restart(*ordinal))
    }

    /// With `is_restart`, the controller's word is enough for an outdated pod that gives no view.
    fn check_nodes(
        &self,
        ordinals: impl Iterator<Item = u32>,
        is_restart: bool,
    ) -> Result<(), WaitReason> {
        for ordinal in ordinals {
            let name = self.pod(ordinal);
            let pod = self.pods.get(&ordinal).filter(|pod| pod.is_ready && !pod.is_terminating);
            let Some(pod) = pod else { return Err(WaitReason::PodNotReady(name)) };
            let is_registered = match &pod.view {
                Ok(view) => view.registered,
                Err(_) if is_restart && pod.is_outdated => true,
                Err(error) => return Err(WaitReason::NoView { explanation: error.clone() }),
            };
            let member = match self.member(ordinal) {
                Some(member) if is_registered => member,
                _ => return Err(WaitReason::NotJoined(name)),
            };
            if member.down_since.is_some() || member.state != "healthy" {
                return Err(WaitReason::Unhealthy(name));
            }
        }
        Ok(())
    }

    fn check_replication(&self, controller: &ClusterView) -> Result<(), WaitReason> {
        // The views were read at different moments, so any of them may be the newest.
        for view in self.views().filter(|view| view.metadata_version >= controller.metadata_version)
        {
            match (view.partitions.leaderless, view.partitions.under_replicated) {
                (0, 0) => {}
                (0, count) => return Err(WaitReason::UnderReplicated(count)),
                (count, _) => return Err(WaitReason::Leaderless(count)),
            }
        }
        let votes = |member: &&Member| ["leader", "voter"].contains(&member.role.as_str());
        let voters = controller.nodes.iter().filter(votes).count();
        let wanted = (controller.nodes.len() / 3 * 2 + 1).min(VOTERS_MAX);
        if voters < wanted {
            return Err(WaitReason::TooFewVoters { voters, wanted });
        }
        Ok(())
    }

    fn views(&self) -> impl Iterator<Item = &ClusterView> {
        self.pods.values().filter_map(|pod| pod.view.as_ref().ok())
    }

    /// Returns the marked claims that are not being deleted.
    fn marked(&self) -> impl Iterator<Item = u32> {
        let marked =
            self.claims.iter().filter(|(_, claim)| claim.is_marked && !claim.is_terminating);
        marked.map(|(ordinal, _)| *ordinal)
    }

    /// Returns the claims whose nodes were removed without the operator noticing. The version rules
    /// out a view from before the node joined. They are not marked, which would permit deletion.
    fn departed(&self) -> impl Iterator<Item = u32> {
        let has_departed = |(ordinal, claim): &(&u32, &ClaimState)| {
            let is_later = self.controller().is_some_and(|view| {
                view.cluster_id == claim.cluster_id
                    && claim.joined_version.is_some_and(|joined| view.metadata_version > joined)
            });
            let is_ready = self.pods.get(ordinal).is_some_and(|pod| pod.is_ready);
            is_later && self.has_left(**ordinal) && !is_ready && !claim.is_terminating
        };
        self.claims.iter().filter(has_departed).map(|(ordinal, _)| *ordinal)
    }

    fn is_marked(&self, ordinal: u32) -> bool {
        self.claims.get(&ordinal).is_some_and(|claim| claim.is_marked)
    }

    fn member(&self, ordinal: u32) -> Option<&Member> {
        self.controller()?.member(&self.pod(ordinal))
    }

    fn is_member(&self, ordinal: u32) -> bool {
        self.member(ordinal).is_some()
    }

    /// Returns whether a controller confirms that the node is not a member.
    fn has_left(&self, ordinal: u32) -> bool {
        self.controller().is_some() && !self.is_member(ordinal)
    }

    fn pod(&self, ordinal: u32) -> String {
        names::pod(&self.name, ordinal)
    }

    fn ordinal(&self, member: &Member) -> Option<u32> {
        names::ordinal(&self.name, &member.node_id)
    }
}
