//! A client that rejects messages, while the owner of their dead-letter target loses and regains
//! its grants.

use serde_json::{Value, json};
use sprawl_core::cluster::dead_letter_route::DeadLetterRoute;

use super::client::{BACKOFF_MS, Client, success};
use crate::client::HttpResult;
use crate::time::elapsed;

/// The name of the owner's role, of the subscription, and of its topic.
const NAME: &str = "canary-rejected";
const TARGET: &str = "canary-letters";
/// The number of messages between two changes of the grants.
const MESSAGES_PER_CHANGE: u64 = 4;

impl Client {
    /// Checks every dead letter against the owner's grants, until the workload stops.
    pub(super) async fn reject_messages(mut self) {
        while self.set_up_route().await.is_none() {
            if !self.pause(BACKOFF_MS * 5).await {
                return;
            }
        }
        let mut offset = 0;
        for number in 0_u64.. {
            if number.is_multiple_of(MESSAGES_PER_CHANGE) {
                let is_granted = !number.is_multiple_of(2 * MESSAGES_PER_CHANGE);
                self.send_as_admin("PUT", &format!("/auth/roles/{NAME}"), &role(is_granted)).await;
            }
            if !self.pause(self.shared.deployment.plan.pause_ms).await {
                return;
            }
            self.publish_and_reject(&format!("{NAME}-{number}")).await;
            let path = format!("/topics/{TARGET}/messages?offset={offset}&wait=200ms");
            let result = self.send_as_admin("GET", &path, &Value::Null).await;
            let Some(page) = success(&result) else { continue };
            offset = page["next_offset"].as_u64().unwrap_or(offset);
            for id in fields(page, "payload") {
                let findings = &self.shared.findings;
                self.shared.checks.lock().on_dead_letter(id, elapsed(), NAME, findings);
            }
        }
    }

    /// Makes a token the owner of the target. Fails until the cluster records owners.
    async fn set_up_route(&mut self) -> Option<()> {
        let created = self.send_as_admin("POST", "/auth/roles", &role(true)).await;
        if !matches!(created, HttpResult::Response(201 | 409, _)) {
            return None;
        }
        let subscription = json!({ "id": NAME, "topics": [NAME], "ack_wait": "2s" });
        success(&self.send_as_admin("POST", "/subscribe", &subscription).await)?;
        let owner = json!({ "name": format!("{NAME}-{}", elapsed().as_millis()), "roles": [NAME] });
        let created = self.send_as_admin("POST", "/auth/tokens", &owner).await;
        let token = success(&created)?["token"].as_str()?;
        let path = format!("/topics/{NAME}");
        let change = json!({ "dead_letter_topic": TARGET });
        let machine = self.pick_machine()?.number;
        success(&self.send(machine, token, "PATCH", &path, &change).await)?;
        let view = self.shared.observer.newest_view();
        DeadLetterRoute::of(&view, &NAME.parse().ok()?)?.owner.map(drop)
    }

    async fn publish_and_reject(&mut self, id: &str) {
        self.shared.checks.lock().on_publish(id, elapsed(), None);
        let message = json!({ "topic": NAME, "id": id, "payload": id });
        self.send_as_admin("POST", "/publish", &message).await;
        let path = format!("/subscriptions/{NAME}");
        let pulled = self.send_as_admin("GET", &format!("{path}/messages"), &Value::Null).await;
        let tokens = success(&pulled).map(|page| fields(page, "ack_token")).unwrap_or_default();
        if !tokens.is_empty() {
            let rejection = json!({ "tokens": tokens, "dead_letter": true });
            self.send_as_admin("POST", &format!("{path}/nack"), &rejection).await;
        }
    }
}

fn role(is_granted: bool) -> Value {
    let grant = json!({ "actions": ["admin"], "topics": [NAME, TARGET] });
    let grants = if is_granted { vec![grant] } else { Vec::new() };
    json!({ "name": NAME, "grants": grants })
}

/// Returns one text field of each message in a response.
fn fields<'a>(page: &'a Value, name: &str) -> Vec<&'a str> {
    let messages = page["messages"].as_array().into_iter().flatten();
    messages.filter_map(|message| message[name].as_str()).collect()
}
