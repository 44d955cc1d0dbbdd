//! The limit on open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sprawl_core::cluster::access::{AccessName, ClusterAccess, QUOTAS_MAX};

use super::budget::{Budget, BudgetKey, Limit};
use super::{Quotas, lock};
use crate::access::quota::{ClientQuota, ConnectionPermit};
use crate::clients::Refusal;
use crate::{Caller, ServiceError};

/// The maximum number of budgets towards which one connection counts. Only a proxy that sends the
/// requests of many principals reaches it; the connection then stops counting for the earlier ones.
const CLAIMS_MAX: usize = QUOTAS_MAX;

/// The open connections of each budget that has any.
#[derive(Debug, Default)]
pub(super) struct ConnectionCounts(Mutex<BTreeMap<BudgetKey, u64>>);

/// The budgets towards which one connection counts, until this is dropped.
#[derive(Debug, Default)]
pub struct ConnectionClaims(Mutex<BTreeMap<BudgetKey, Claim>>);

#[derive(Debug)]
struct Claim {
    key: BudgetKey,
    counts: Arc<ConnectionCounts>,
}

impl Quotas<'_> {
    /// Counts a connection towards the caller's fair share and quotas, unless it counts already. A
    /// front end calls this for each request, after authentication.
    ///
    /// A cluster admin's request that `is_management` is exempt, so that a quota can always be
    /// lifted. While authentication is off, every client is a cluster admin.
    pub fn claim_connection(
        self,
        caller: &Caller,
        permit: &ConnectionPermit,
        is_management: bool,
    ) -> Result<(), ServiceError> {
        if let Some(principal) = caller.principal() {
            permit.connection.set_principal(principal.as_str());
        }
        let claimed = self.claim_budgets(caller, &permit.quota, is_management);
        claimed.inspect_err(|error| self.service.refuse(caller, Refusal::Limit, error))
    }

    fn claim_budgets(
        self,
        caller: &Caller,
        quota: &ClientQuota,
        is_management: bool,
    ) -> Result<(), ServiceError> {
        quota.assign(caller, || self.service.pools().claim_connection_place(caller))?;
        let mut budgets = self.budgets(caller, &[Limit::Connections]);
        if budgets.is_empty() {
            return Ok(());
        }
        let mut claims = lock(&quota.claims.0);
        if claims.len() + budgets.len() > CLAIMS_MAX {
            let needed: BTreeSet<_> = budgets.iter().map(Budget::key).collect();
            claims.retain(|key, _| needed.contains(key));
        }
        budgets.retain(|budget| !claims.contains_key(&budget.key()));
        if budgets.is_empty() || self.is_exempt(caller, is_management) {
            return Ok(());
        }
        let shared = &self.state.connections;
        let mut counts = lock(&shared.0);
        let full = budgets.iter().find(|budget| {
            let open = counts.get(&budget.key()).copied().unwrap_or_default();
            budget.limit(Limit::Connections).is_some_and(|limit| open >= limit)
        });
        if let Some(budget) = full {
            drop(counts);
            let advice = "waiting does not help until another connection to this node closes";
            let (mut usage, ..) = self.lock_usage();
            return Err(usage.ledger.reject(budget, Limit::Connections, advice, Duration::ZERO));
        }
        for key in budgets.iter().map(Budget::key) {
            *counts.entry(key.clone()).or_default() += 1;
            claims.insert(key.clone(), Claim { key, counts: shared.clone() });
        }
        Ok(())
    }

    fn is_exempt(self, caller: &Caller, is_management: bool) -> bool {
        match self.service.access().permissions(caller) {
            Ok(None) => is_management,
            Ok(Some(permissions)) => is_management && permissions.cluster() == ClusterAccess::Admin,
            // Without a valid credential, a request can only log in or probe the node.
            Err(_) => true,
        }
    }
}

impl ConnectionCounts {
    /// Returns the connections of all principals under a quota.
    pub(super) fn total(&self, quota: &AccessName) -> u64 {
        let counts = lock(&self.0);
        let from = counts.range(BudgetKey { quota: quota.clone(), owner: None, client: None }..);
        from.take_while(|(key, _)| key.quota == *quota).map(|(_, count)| count).sum()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut counts = lock(&self.counts.0);
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                counts.remove(&self.key);
            }
        }
    }
}
