//! The actors that are suspended when the token or user that owns them is deleted.

use sprawl_core::cluster::access::{AccessName, ClientIdentity, PrincipalKind};

use super::{ConsequenceReport, Consequences};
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
