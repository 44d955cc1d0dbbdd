//! The client that rotates tokens, and keeps presenting all of their secrets.

use serde_json::{Value, json};

use super::client::{BACKOFF_MS, Client, success};
use crate::client::HttpResult;
use crate::invariants::security::{CANARY, check_secret};
use crate::worlds::cluster::secure_process::ADMIN_TOKEN;

/// An overlap that outlasts every run and every clock jump.
const OVERLAP: &str = "100d";

impl Client {
    /// Rotates tokens until the workload stops. Each round has its own token, which a late request
    /// of an earlier round cannot affect.
    pub(super) async fn rotate_tokens(mut self) {
        for round in 0_u64.. {
            if !self.pause(self.shared.deployment.plan.change_pause_ms).await {
                return;
            }
            self.rotate_new_token(&format!("{CANARY}-rotated-{round}")).await;
        }
    }

    async fn rotate_new_token(&mut self, name: &str) -> Option<()> {
        let mut secrets = Vec::new();
        let path = format!("/auth/tokens/{name}");
        let creation = json!({ "name": name });
        let rotation = json!({ "overlap": OVERLAP });
        self.change_secrets(name, "POST", "/auth/tokens", &creation, &mut secrets).await?;
        let rotate = format!("{path}/rotate");
        let end = format!("{path}/previous-secrets");
        for _ in 0..self.rng.range(1, 3) {
            if self.change_secrets(name, "POST", &rotate, &rotation, &mut secrets).await.is_some() {
                self.count("tokens rotated");
            }
            if !self.pause(BACKOFF_MS).await {
                return None;
            }
        }
        // A rotation whose response was lost may have replaced the last known secret, or not.
        secrets.pop();
        self.change_secrets(name, "DELETE", &end, &Value::Null, &mut secrets).await?;
        self.count("overlaps ended");
        Some(())
    }

    /// Sends a request that adds a secret, or else ends all `secrets`. If it succeeds, presents
    /// each of them to the same node.
    async fn change_secrets(
        &mut self,
        name: &str,
        method: &str,
        path: &str,
        body: &Value,
        secrets: &mut Vec<String>,
    ) -> Option<()> {
        let machine = self.pick_machine()?;
        let disruptions = machine.disruptions();
        let result = self.send(machine.number, ADMIN_TOKEN, method, path, body).await;
        let added = success(&result)?["token"].as_str();
        secrets.extend(added.map(str::to_owned));
        for secret in secrets.iter() {
            let result =
                self.send(machine.number, secret, "GET", "/auth/whoami", &Value::Null).await;
            // A node that has restarted may have an older view.
            if let HttpResult::Response(status, _) = result
                && machine.disruptions() == disruptions
            {
                check_secret(name, added.is_some(), status, &self.shared.findings);
            }
        }
        Some(())
    }
}
