//! The clients with the admin token: they change roles and tokens, keep the topics busy, and read
//! everything back.

use serde_json::{Value, json};
use sprawl_core::cluster::access::TokenId;

use super::client::{BACKOFF_MS, BearerToken, Client, message_ids, success};
use crate::client::HttpResult;
use crate::invariants::security::{CANARY, TOPICS};
use crate::time::elapsed;
use crate::worlds::cluster::secure_process::ADMIN_TOKEN;

/// The patterns that grants are made of.
const PATTERNS: [&str; 6] =
    ["canary.>", "canary.a.*", "canary.*.x", TOPICS[0], TOPICS[1], TOPICS[2]];
/// Mean pause between two messages of the administrator.
const FEED_PAUSE_MS: u64 = 100;

impl Client {
    pub(super) async fn send_as_admin(
        &mut self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> HttpResult {
        match self.pick_machine() {
            Some(machine) => self.send(machine.number, ADMIN_TOKEN, method, path, body).await,
            None => HttpResult::NoResponse,
        }
    }

    /// Keeps one role and one token in use, and widens, narrows, revokes and replaces them. A
    /// request with an unknown outcome is not retried, and may take effect at any later time.
    pub(super) async fn administer(mut self, slot: u64) {
        let plan = self.shared.deployment.plan.clone();
        let mut has_role = false;
        let mut token = None;
        for round in 0_u64.. {
            let is_set_up = has_role && token.is_some();
            if !self.pause(if is_set_up { plan.change_pause_ms } else { BACKOFF_MS }).await {
                return;
            }
            match (&token, self.rng.range(0, 9)) {
                _ if !has_role => has_role = self.put_role(slot).await,
                (None, _) => token = self.create_token(slot, round).await,
                (Some(_), 0..4) => _ = self.put_role(slot).await,
                (Some(id), 4) => {
                    let body = json!({ "roles": [role_name(self.rng.range(0, plan.tokens - 1))] });
                    self.send_as_admin("PATCH", &format!("/auth/tokens/{id}"), &body).await;
                }
                (Some(_), 5) => {
                    let path = format!("/auth/roles/{}", role_name(slot));
                    self.send_as_admin("DELETE", &path, &Value::Null).await;
                    has_role = false;
                    token = None;
                }
                (Some(id), _) => {
                    let path = format!("/auth/tokens/{id}");
                    if success(&self.send_as_admin("DELETE", &path, &Value::Null).await).is_some() {
                        let shared = &self.shared;
                        let newest = self.shared.observer.newest_view();
                        shared.checks.lock().on_revoked(*id, &newest, &shared.findings);
                        self.count("tokens revoked");
                    }
                    token = None;
                }
            }
        }
    }

    /// Gives a role random grants, and creates it if necessary. Returns whether that succeeded.
    async fn put_role(&mut self, slot: u64) -> bool {
        let groups = [self.rng.pick(&[">", ">", ">", "canary-0"])];
        let mut topics = || [self.rng.pick(&PATTERNS), self.rng.pick(&PATTERNS)];
        let grants = json!([
            { "actions": ["publish"], "topics": topics() },
            { "actions": ["consume"], "topics": topics(), "groups": groups },
        ]);
        let role = json!({ "name": role_name(slot), "grants": grants });
        let mut result = self.send_as_admin("POST", "/auth/roles", &role).await;
        if matches!(result, HttpResult::Response(409, _)) {
            let path = format!("/auth/roles/{}", role_name(slot));
            result = self.send_as_admin("PUT", &path, &role).await;
        }
        success(&result).inspect(|_| self.count("role changes")).is_some()
    }

    /// Creates a token, hands it to the slot's clients, and returns its id.
    async fn create_token(&mut self, slot: u64, round: u64) -> Option<TokenId> {
        let body =
            json!({ "name": format!("{CANARY}-{slot}-{round}"), "roles": [role_name(slot)] });
        let result = self.send_as_admin("POST", "/auth/tokens", &body).await;
        let created = success(&result)?;
        let text = |field: &str| created[field].as_str().expect("a new token has this field");
        let id = text("id").parse().ok();
        let token = BearerToken { id, text: text("token").to_owned() };
        self.shared.progress().tokens.entry(slot).or_default().push(token);
        self.count("tokens created");
        id
    }

    /// Creates the topics, and publishes to them, so that open streams have messages to deliver.
    pub(super) async fn feed_topics(mut self) {
        let mut missing = TOPICS.to_vec();
        for number in 0_u64.. {
            if !self.pause(FEED_PAUSE_MS).await {
                return;
            }
            if let Some(topic) = missing.last() {
                let path = format!("/topics/{topic}");
                let body = json!({ "partitions": 1 });
                let result = self.send_as_admin("PUT", &path, &body).await;
                missing.pop_if(|_| success(&result).is_some());
                continue;
            }
            let id = format!("{CANARY}-{}-{number}", self.number);
            let body = json!({ "topic": self.rng.pick(&TOPICS), "id": id, "payload": id });
            self.shared.checks.lock().on_publish(&id, elapsed(), None);
            self.send_as_admin("POST", "/publish", &body).await;
        }
    }

    /// Checks that every stored message was published with a grant.
    pub(super) async fn read_back(mut self) {
        let view = self.shared.observer.newest_view();
        let exists = |topic: &&str| view.topics.keys().any(|name| name.as_str() == *topic);
        for topic in TOPICS.into_iter().filter(exists) {
            let mut offset = Some(0);
            while let Some(from) = offset {
                let path = format!("/topics/{topic}/messages?offset={from}&max=1000");
                let result = self.send_as_admin("GET", &path, &Value::Null).await;
                let Some(page) = success(&result) else {
                    self.pause(BACKOFF_MS).await;
                    continue;
                };
                for id in message_ids(page) {
                    self.shared.checks.lock().on_stored(id, elapsed(), &self.shared.findings);
                }
                let end = page["end_offset"].as_u64();
                offset = page["next_offset"].as_u64().filter(|next| Some(*next) < end);
            }
        }
    }
}

fn role_name(slot: u64) -> String {
    format!("{CANARY}-role-{slot}")
}
