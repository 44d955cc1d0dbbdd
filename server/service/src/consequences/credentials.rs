//! The actors that are suspended when their owner is deleted, or a role that the owner needs.

use sprawl_core::cluster::access::{AccessName, AccessPolicy, ClientIdentity, PrincipalKind};

use super::{ConsequenceReport, Consequences, counted};
use crate::{Caller, ServiceError};

impl Consequences<'_> {
    /// Reports what the revocation of a token stops. A session owns nothing: its user does.
    pub async fn of_token(
        self,
        caller: &Caller,
        key: &AccessName,
    ) -> Result<ConsequenceReport, ServiceError> {
        let token = self.service.authentication().describe_token(caller, key).await?;
        Ok(self.of_owner(|owner| owner.credential.token_id() == Some(token.id)).await)
    }

    /// Reports what the deletion of a user stops.
    pub async fn of_user(
        self,
        caller: &Caller,
        name: &AccessName,
    ) -> Result<ConsequenceReport, ServiceError> {
        self.service.authentication().describe_user(caller, name).await?;
        let is_user = |owner: &ClientIdentity| {
            owner.principal.kind() == PrincipalKind::User && owner.principal.name() == name.as_str()
        };
        Ok(self.of_owner(is_user).await)
    }

    /// Reports who loses a role that is deleted, and the actors that lack a grant without it.
    pub async fn of_role(
        self,
        caller: &Caller,
        name: &AccessName,
    ) -> Result<ConsequenceReport, ServiceError> {
        let role = self.service.authentication().describe_role(caller, name).await?;
        let mut report = self.begin_report().await;
        let view = self.service.view();
        let policy = view.settings.access();
        let mut without = AccessPolicy::clone(policy);
        // A built-in role is not stored, and cannot be deleted.
        if without.roles.remove(name).is_none() {
            return Ok(report);
        }
        let users = policy.users.values().filter(|user| user.roles.contains(name)).count();
        let tokens = policy.tokens.values().filter(|token| token.roles.contains(name)).count();
        for (count, noun) in [(users, "user"), (tokens, "token"), (role.members.len(), "member")] {
            if count > 0 {
                let detail = format!("this takes role {name} from {}", counted(count as u64, noun));
                report.add("role", name.as_str(), Some(count as u64), detail);
            }
        }
        let now = self.service.now();
        for status in self.service.actors().all() {
            let actor = status.actor;
            let runs = actor.check_grants(policy, now).is_ok();
            if runs && let Err(cause) = actor.check_grants(&without, now) {
                let name = &actor.name;
                let detail = match actor.kind {
                    "dead_letters" => format!("the dead letters of topic {name} wait: {cause}"),
                    kind => format!("{kind} {name} is suspended: {cause}"),
                };
                report.add(actor.kind, name, None, detail);
            }
        }
        Ok(report)
    }

    async fn of_owner(self, is_deleted: impl Fn(&ClientIdentity) -> bool) -> ConsequenceReport {
        let mut report = self.begin_report().await;
        let view = self.service.view();
        for status in self.service.actors().all() {
            let actor = status.actor;
            // The actor of an earlier account with the same name has no identity.
            let owner = actor.owner.and_then(|owner| owner.identity(view.settings.access()));
            if !owner.is_some_and(|owner| is_deleted(&owner)) {
                continue;
            }
            let name = &actor.name;
            let detail = match actor.kind {
                "dead_letters" => {
                    format!("the dead letters of topic {name} wait until their target is set again")
                }
                kind => format!("{kind} {name} is suspended until someone takes its ownership"),
            };
            report.add(actor.kind, name, None, detail);
        }
        report
    }
}
