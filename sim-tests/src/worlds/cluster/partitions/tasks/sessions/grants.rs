//! The owner of the wills, and the grant without which they wait (rule Z11).

use std::time::Duration;

use sprawl_core::cluster::access::{
    AccessChange, AccessPolicy, AccessRecord, Action, ClientIdentity, ClusterAccess, Credential,
    Grant, Owner, Role, Selector,
};
use sprawl_core::cluster::metadata::Change;

use super::{Cluster, SessionsPlan};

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

/// Lets every principal publish, after `delay`.
pub(super) async fn grant_after(delay: Duration, cluster: Cluster) {
    cluster.sleep(delay).await;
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
