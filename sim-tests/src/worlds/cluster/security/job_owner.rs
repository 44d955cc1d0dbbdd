//! A client that feeds a SQL job, while the job's owner loses and regains its grants.

use serde_json::{Value, json};

use super::client::{BACKOFF_MS, Client, success};
use crate::client::HttpResult;
use crate::time::elapsed;

/// The name of the owner's role, and the first level of the job's topics.
const TEAM: &str = "canary-job";
/// The number of messages between two changes of the grants.
const MESSAGES_PER_CHANGE: u64 = 4;

impl Client {
    /// Checks every result of the job against the owner's grants, until the workload stops.
    pub(super) async fn feed_job(mut self) {
        while self.create_job().await.is_none() {
            if !self.pause(BACKOFF_MS * 5).await {
                return;
            }
        }
        let mut offset = 0;
        for number in 0_u64.. {
            if number.is_multiple_of(MESSAGES_PER_CHANGE) {
                let is_granted = !number.is_multiple_of(2 * MESSAGES_PER_CHANGE);
                self.send_as_admin("PUT", &format!("/auth/roles/{TEAM}"), &role(is_granted)).await;
            }
            if !self.pause(self.shared.deployment.plan.pause_ms).await {
                return;
            }
            let id = format!("{TEAM}-{number}");
            self.shared.checks.lock().on_publish(&id, elapsed(), None);
            let message = json!({ "topic": format!("{TEAM}.in"), "payload": { "v": id } });
            self.send_as_admin("POST", "/publish", &message).await;
            let path = format!("/topics/{TEAM}.out/messages?offset={offset}&wait=200ms");
            let result = self.send_as_admin("GET", &path, &Value::Null).await;
            let Some(page) = success(&result) else { continue };
            offset = page["next_offset"].as_u64().unwrap_or(offset);
            for message in page["messages"].as_array().into_iter().flatten() {
                let id = message["key"].as_str().expect("the job gives each result a key");
                let findings = &self.shared.findings;
                self.shared.checks.lock().on_job_result(id, elapsed(), TEAM, findings);
            }
        }
    }

    async fn create_job(&mut self) -> Option<()> {
        let created = self.send_as_admin("POST", "/auth/roles", &role(true)).await;
        if !matches!(created, HttpResult::Response(201 | 409, _)) {
            return None;
        }
        success(&self.send_as_admin("PUT", &format!("/topics/{TEAM}.in"), &json!({})).await)?;
        let owner = json!({ "name": format!("{TEAM}-{}", elapsed().as_millis()), "roles": [TEAM] });
        let created = self.send_as_admin("POST", "/auth/tokens", &owner).await;
        let token = success(&created)?["token"].as_str()?;
        let sql = format!(
            "CREATE STREAM IF NOT EXISTS \"{TEAM}.out\" WITH (key = 'v') AS \
             SELECT v FROM \"{TEAM}.in\""
        );
        let machine = self.pick_machine()?.number;
        success(&self.send(machine, token, "POST", "/sql", &json!({ "sql": sql })).await).map(drop)
    }
}

fn role(is_granted: bool) -> Value {
    let grant = json!({ "actions": ["admin"], "topics": [format!("{TEAM}.>")] });
    json!({ "name": TEAM, "grants": Vec::from_iter(is_granted.then_some(grant)) })
}
