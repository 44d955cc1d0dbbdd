//! Two admins who edit the same role or token through different nodes. One takes access away, and
//! the other saves what it had read before.

use std::time::Duration;

use serde_json::{Value, json};

use super::client::{BACKOFF_MS, Client, success};
use crate::invariants::security::{CANARY, Removal, check_removal};
use crate::worlds::cluster::secure_process::ADMIN_TOKEN;

/// The shortest mean pause between two contests, which leaves the policy to the other clients.
const CONTEST_PAUSE_MS_MIN: u64 = 500;

impl Client {
    /// Holds contests until the workload stops. Each has its own record, which a late request of an
    /// earlier one cannot affect.
    pub(super) async fn edit_as_rivals(mut self) {
        let pause_ms = self.shared.deployment.plan.change_pause_ms.max(CONTEST_PAUSE_MS_MIN);
        for round in 0_u64.. {
            if !self.pause(pause_ms).await {
                return;
            }
            let removal = match self.rng.range(0, 2) {
                0 => Removal::Members,
                1 => Removal::Role,
                _ => Removal::TokenRoles,
            };
            self.hold_contest(&format!("{CANARY}-contested-{round}"), removal).await;
        }
    }

    async fn hold_contest(&mut self, name: &str, removal: Removal) -> Option<()> {
        let (collection, edit_method, definition) = match removal {
            Removal::Members | Removal::Role => {
                let grants = json!([{ "actions": ["consume"], "topics": ["unused"] }]);
                let role = json!({ "name": name, "grants": grants, "members": ["cert:nobody"] });
                ("/auth/roles", "PUT", role)
            }
            Removal::TokenRoles => {
                ("/auth/tokens", "PATCH", json!({ "name": name, "roles": ["monitor"] }))
            }
        };
        let created = self.send_as_admin("POST", collection, &definition).await;
        let read = success(&created)?;
        let version = &read["version"];
        let stale_edit = match removal {
            Removal::Members | Removal::Role => {
                json!({ "version": version, "members": read["members"], "description": "edited" })
            }
            Removal::TokenRoles => {
                json!({ "version": version, "roles": read["roles"], "expires_in": "100d" })
            }
        };
        let (removal_method, removal_body) = match removal {
            Removal::Members => (edit_method, json!({ "members": [] })),
            Removal::Role => ("DELETE", Value::Null),
            Removal::TokenRoles => (edit_method, json!({ "roles": [] })),
        };

        // In either order, the removal must have the last word.
        let path = format!("{collection}/{name}");
        let remover = self.pick_machine()?.number;
        let editor = self.pick_machine()?.number;
        let delay = Duration::from_millis(self.rng.range(0, 1) * self.rng.range(0, BACKOFF_MS));
        let client = &*self;
        let remove = client.send(remover, ADMIN_TOKEN, removal_method, &path, &removal_body);
        let edit = async {
            tokio::time::sleep(delay).await;
            client.send(editor, ADMIN_TOKEN, edit_method, &path, &stale_edit).await
        };
        let (removed, _) = futures_util::future::join(remove, edit).await;
        success(&removed)?;
        let newest = self.shared.observer.newest_view();
        check_removal(name, removal, newest.settings.access(), &self.shared.findings);
        Some(())
    }
}
