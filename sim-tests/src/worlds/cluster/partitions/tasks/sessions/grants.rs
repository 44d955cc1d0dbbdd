//! The owner of the wills, and the grant without which they wait (rule Z11).

use std::rc::Rc;
use std::time::Duration;

use sprawl_core::cluster::access::{
    AccessChange, AccessPolicy, AccessRecord, Action, ClientIdentity, ClusterAccess, Credential,
    Grant, Owner, Role, Selector,
};
use sprawl_core::cluster::metadata::Change;

use super::{Cluster, RETRY_PAUSE, Run, SessionsPlan};

impl SessionsPlan {
    pub(super) fn will_owner(&self) -> Option<Box<Owner>> {
        self.will_grant_ms?;
        let principal = "cert:devices".parse().expect("a principal");
        let identity = ClientIdentity::new(principal, Credential::External);
        let owner = Owner::of(&identity, &AccessPolicy::default());
        Some(Box::new(owner.expect("a certificate needs no record")))
    }

    /// Returns the time before which no will may be published.
    pub(super) fn wills_allowed_from(&self) -> Duration {
        Duration::from_millis(self.will_grant_ms.unwrap_or(0))
    }

    /// Whether a will may still wait for the grant when its session ends or resumes.
    pub(super) fn may_abandon_wills(&self) -> bool {
        !self.wills_allowed_from().is_zero()
    }
}

impl Run {
    /// Gives the owner of the wills its grant, and notes the time by which all tasks know of it.
    pub(super) async fn grant_wills(self: Rc<Self>) {
        let cluster = &self.cluster;
        cluster.sleep(self.plan.wills_allowed_from()).await;
        grant_publishing(cluster).await;
        cluster.sleep(RETRY_PAUSE).await;
        let version = cluster.view().version;
        while !cluster.is_known_everywhere(version).await {
            cluster.sleep(RETRY_PAUSE).await;
        }
        // Each shard has yet to pass the view on to its task host.
        self.grant_known_at.set(Some(cluster.now() + RETRY_PAUSE));
    }

    /// Whether the task certainly lets the owner of the wills publish at this time.
    pub(super) fn has_will_grant(&self, time: Duration) -> bool {
        !self.plan.may_abandon_wills() || self.grant_known_at.get().is_some_and(|at| at <= time)
    }
}

/// Lets every principal publish.
async fn grant_publishing(cluster: &Cluster) {
    let grant = Grant {
        actions: [Action::Publish].into_iter().collect(),
        topics: vec![">".parse().expect("a pattern")],
        groups: Vec::new(),
    };
    let role = Role {
        name: "devices".parse().expect("a name"),
        description: String::new(),
        cluster: ClusterAccess::None,
        grants: vec![grant],
        members: [Selector::everyone()].into(),
    };
    let revision = cluster.view().settings.access().revision;
    let edit = AccessRecord::Role(role).into();
    cluster.commit(Change::Access(AccessChange { revision, edit })).await;
}
