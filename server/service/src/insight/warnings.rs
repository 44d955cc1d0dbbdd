//! Carries encoded warnings between nodes, for the crate that detects them.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::ids::DiskId;
use tokio::time::{Instant, timeout};

use super::Insights;
use super::rpc::Call;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The age at which a node stops offering its warnings.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The extent of a list of warnings. This is a sent form.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// One node, and the partitions that it leads.
    Node,
    /// The whole cluster.
    Cluster,
}

/// The latest list of each scope, with its time.
pub(super) type WarningLists = [Option<(Instant, Vec<u8>)>; 2];

impl Insights<'_> {
    /// Offers a list to all nodes.
    pub fn offer_warnings(self, scope: Scope, list: Vec<u8>) {
        let Some(insight) = self.state else { return };
        insight.warnings.send_modify(|all| all[scope as usize] = Some((Instant::now(), list)));
    }

    /// Returns the list that a node offers, if it responds.
    pub async fn warnings_of(self, node: DiskId, scope: Scope) -> Option<Vec<u8>> {
        let call = self.ask::<Option<Vec<u8>>>(node, Call::Warnings(scope));
        timeout(CALL_TIMEOUT, call).await.ok()?.ok()?
    }

    pub(super) fn offered_warnings(self, scope: Scope) -> Option<Vec<u8>> {
        let (at, list) = self.state?.warnings.borrow()[scope as usize].clone()?;
        (at.elapsed() <= AGE_MAX).then_some(list)
    }
}
