//! A client of the registry. It sends each request to a random node, and repeats none, so that
//! deletions and topic changes are also left halfway.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use sprawl_core::cluster::metadata::{SettingScope, View};
use tokio::time::sleep;

use super::SchemasWorkload;
use crate::client::HttpResult;
use crate::invariants::schemas::{TestSchema, TypedTopic};
use crate::plan::SimRng;
use crate::worlds::cluster::machine::Machine;

/// Time after which a client gives up on a response. Longer than a node tries to catch up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(100);
/// Number of variants that clients register in the subject of a topic. The schemas of scratch
/// subjects have the later ones.
const VARIANTS: u64 = 12;

pub(super) struct Client {
    shared: SchemasWorkload,
    /// The client's identity and RNG stream.
    number: u64,
    rng: SimRng,
}

impl Client {
    pub(super) fn new(shared: &SchemasWorkload, number: u64) -> Self {
        Self { shared: shared.clone(), number, rng: SimRng::new(shared.seed, number) }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.state().is_stopped {
            sleep(Duration::from_millis(self.rng.range(1, self.shared.plan.pause_ms.max(1) * 2)))
                .await;
            let topic = self.rng.pick(&TypedTopic::ALL);
            match self.rng.range(0, 9) {
                0 => self.delete_version(topic).await,
                1 => self.register_and_purge(topic).await,
                2..=4 => self.use_earlier_schema().await,
                _ => self.register_and_use(topic).await,
            };
        }
    }

    /// Ends once the registry has accepted a change, and has returned every acknowledged schema.
    pub(super) async fn read_back(mut self) {
        while self.register_and_purge(TypedTopic::ALL[0]).await.is_none() {
            sleep(BACKOFF).await;
        }
        let registered = self.shared.state().history.registered();
        for (_, id) in registered {
            while self.read(id).await != Some(200) {
                sleep(BACKOFF).await;
            }
        }
    }

    /// Registers a schema and uses it at once, through nodes that may not have it yet.
    async fn register_and_use(&mut self, topic: TypedTopic) -> Option<()> {
        // Mostly the type that the subject has, since the other one is refused.
        let registered = self.shared.state().history.registered();
        let known = registered.iter().find(|(schema, _)| schema.topic == topic);
        let is_text = known.is_some_and(|(schema, _)| schema.is_text) != self.rng.percent(30);
        let schema = TestSchema { topic, is_text, variant: self.rng.range(0, VARIANTS - 1) };
        let id = self.register(&topic.subject(), schema).await?;
        self.shared.state().history.on_registered(id, schema, &self.shared.findings);
        self.use_schema(schema, id).await
    }

    async fn use_earlier_schema(&mut self) -> Option<()> {
        let registered = self.shared.state().history.registered();
        if registered.is_empty() {
            return None;
        }
        let (schema, id) = self.rng.pick(&registered);
        self.use_schema(schema, id).await
    }

    async fn use_schema(&mut self, schema: TestSchema, id: u32) -> Option<()> {
        match self.rng.percent(40) {
            true => self.read(id).await.map(drop),
            false => self.publish(schema, id).await,
        }
    }

    async fn register(&mut self, subject: &str, schema: TestSchema) -> Option<u32> {
        let body = json!({"schema": schema.text()});
        let path = format!("/registry/subjects/{subject}/versions");
        match self.call("POST", &path, &body).await? {
            (200, body) => {
                self.shared.count("registrations");
                Some(body["id"].as_u64().expect("a registration returns an id") as u32)
            }
            (_, body) => {
                if body["error_code"] == 409 && body.get("detail").is_none() {
                    self.shared.count("incompatible schemas");
                }
                None
            }
        }
    }

    async fn read(&mut self, id: u32) -> Option<u16> {
        let path = format!("/registry/schemas/ids/{id}");
        let (status, body) = self.call("GET", &path, &Value::Null).await?;
        let text = body["schema"].as_str();
        self.shared.state().history.on_read(id, status, text, &self.shared.findings);
        self.shared.count("reads by id");
        Some(status)
    }

    /// Publishes a message, or configures the topic if the node knows of no requirement.
    async fn publish(&mut self, schema: TestSchema, id: u32) -> Option<()> {
        let machine = self.pick_machine()?;
        let topic = schema.topic.0;
        let view = machine.handle()?.view();
        if !requires_schema(&view, topic) {
            let body = json!({"partitions": 1, "schema": {"subject": schema.topic.subject()}});
            return self.call("PUT", &format!("/topics/{topic}"), &body).await.map(drop);
        }
        let path = format!("/topics/{topic}/messages");
        let is_valid = self.rng.percent(70);
        let body = schema.message(id, is_valid).into();
        let (status, _) = self.send(&machine, "POST", &path, body).await?;
        self.shared.state().history.on_published(id, is_valid, status, &self.shared.findings);
        match status {
            200..300 => self.shared.count("valid messages"),
            422 => self.shared.count("invalid messages"),
            _ => {}
        }
        Some(())
    }

    /// Deletes a version other than the first. Its schema must stay readable by id.
    async fn delete_version(&mut self, topic: TypedTopic) -> Option<()> {
        let number = self.rng.range(2, 4);
        let path = format!("/registry/subjects/{}/versions/{number}", topic.subject());
        let id = self.call("GET", &path, &Value::Null).await?.1["id"].as_u64()?;
        self.shared.state().history.on_deleting(id as u32);
        let (status, _) = self.call("DELETE", &path, &Value::Null).await?;
        (status == 200).then(|| self.shared.count("deleted versions"))
    }

    /// Registers a new schema in a subject of its own and deletes it permanently. Its id must not
    /// be assigned again.
    async fn register_and_purge(&mut self, topic: TypedTopic) -> Option<()> {
        let variant = {
            let mut state = self.shared.state();
            state.scratch_schemas += 1;
            VARIANTS + state.scratch_schemas
        };
        let subject = format!("scratch{variant}");
        let schema = TestSchema { topic, is_text: false, variant };
        let id = self.register(&subject, schema).await?;
        self.shared.state().history.on_id(id, schema, &self.shared.findings);
        for query in ["", "?permanent=true"] {
            let path = format!("/registry/subjects/{subject}{query}");
            self.call("DELETE", &path, &Value::Null).await.filter(|(status, _)| *status == 200)?;
        }
        self.shared.count("permanent deletions");
        Some(())
    }

    /// Sends a request to a random node. A null `body` is left out.
    async fn call(&mut self, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let machine = self.pick_machine()?;
        self.send(&machine, method, path, body).await
    }

    async fn send(
        &self,
        machine: &Machine,
        method: &str,
        path: &str,
        body: Bytes,
    ) -> Option<(u16, Value)> {
        let mut http = self.shared.endpoints.admin_client(machine.number);
        let result = http.request(method, path, &[], body, RESPONSE_TIMEOUT).await;
        let client = self.number;
        let machine = machine.number;
        let event = format!("client {client}: {method} {path} at {machine}: {result:?}");
        self.shared.observer.log_client(&event);
        match result {
            HttpResult::Response(status, body) => Some((status, body)),
            HttpResult::NoResponse => None,
        }
    }

    /// Picks a random machine that serves the HTTP API.
    fn pick_machine(&mut self) -> Option<Machine> {
        let mut all = self.shared.endpoints.all();
        all.retain(|machine| machine.handle().is_some());
        let last = all.len().checked_sub(1)?;
        Some(all.swap_remove(self.rng.range(0, last as u64) as usize))
    }
}

fn requires_schema(view: &View, topic: &str) -> bool {
    let scope = SettingScope::Topic(topic.parse().expect("the topic name is valid"));
    view.settings.with_prefix(&scope, "schema.subject").next().is_some()
}
