//! The creation, change, description and deletion of subscriptions.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::delivery_settings::differing;
use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::{compare, merged, text};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{DAY, seconds};

const SUBSCRIPTIONS: [&str; 2] = ["s0", "s1"];
const GROUPS: [&str; 2] = ["g0", "g1"];
/// The number of consumers from which the client lets no node generate an id.
const GENERATED_BELOW: usize = 3;

impl Client {
    pub(super) async fn subscribe(&mut self) -> Result<()> {
        let mut request = Request::new("POST /subscribe", &[]);
        let id = self.draw_new_id(&mut request, false);
        let mut wanted = self.draw_definition(&mut request, &id);
        let only_creates = self.rng.percent(15);
        if only_creates {
            request.header("If-None-Match", "*");
        }
        if let Some(existing) = self.model.consumers.get(&id) {
            // An omitted setting matches any value, but an omitted filter matches only none.
            let given = merged(json!({ "filter": null }), &wanted.given);
            let is_same = existing.group.is_none()
                && existing.topics == wanted.topics
                && differing(&given, existing).is_empty();
            request.refuse_if(only_creates, 412);
            request.refuse_if(!is_same, 409);
        }
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let given_id = text(&answer.json, "id")?;
        ensure!(id.is_empty() || id == given_id, "the subscription has another id");
        if id.is_empty() && wanted.given.get("expires").is_none() {
            wanted.given["expires"] = seconds(7 * DAY);
        }
        if !self.model.consumers.contains_key(&id) {
            self.create_consumer(given_id, &wanted, None);
        }
        let expected = json!({ "status": "subscribed", "topics": wanted.topics, "group": null });
        compare(&expected, &answer.json)
    }

    /// Draws the field `id` of a creation. Returns an empty one if the node is to generate it.
    pub(super) fn draw_new_id(&mut self, request: &mut Request, is_group: bool) -> String {
        if self.model.consumers.len() < GENERATED_BELOW && self.rng.percent(15) {
            return String::new();
        }
        let id = self.draw_name(is_group);
        request.field("id", id.clone());
        id
    }

    /// Draws the name of a group or a subscription, and seldom one that the other kind has taken.
    pub(super) fn draw_name(&mut self, is_group: bool) -> String {
        let [own, others] =
            if is_group { [GROUPS, SUBSCRIPTIONS] } else { [SUBSCRIPTIONS, GROUPS] };
        let other = self.rng.pick(&others);
        let is_taken = self.wants_fault() && self.model.consumers.contains_key(other);
        if is_taken { other } else { self.rng.pick(&own) }.to_owned()
    }

    /// Draws the id of a subscription or a group, which seldom does not exist.
    pub(super) fn draw_consumer(&mut self) -> String {
        let existing = self.choose(Vec::from_iter(self.model.consumers.keys().cloned()));
        existing.filter(|_| !self.wants_fault()).unwrap_or_else(|| "nobody".to_owned())
    }

    /// Returns a request for a consumer, which is refused if that does not exist.
    pub(super) fn request_for(&self, route: &'static str, id: &str) -> Request {
        let mut request = Request::new(route, &[id]);
        request.refuse_if(!self.model.consumers.contains_key(id), 404);
        request
    }

    pub(super) fn is_group(&self, id: &str) -> bool {
        self.model.consumers.get(id).is_some_and(|consumer| consumer.group.is_some())
    }

    pub(super) async fn patch_subscription(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        let mut request = self.request_for("PATCH /subscriptions/{id}", &id);
        request.fields = json!({});
        let given = self.draw_delivery(&mut request, Some(&id));
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let consumer = self.model.consumer_mut(&id);
        consumer.settings = merged(consumer.settings.take(), &given);
        compare(&self.expected_subscription(&id), &answer.json)
    }

    pub(super) async fn describe_consumers(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        match self.rng.range(0, 5) {
            0 => self.list_subscriptions().await,
            1 => self.list_groups().await,
            2 | 3 if self.is_group(&id) => self.describe_group(&id).await.map(drop),
            _ => {
                let request = self.request_for("GET /subscriptions/{id}", &id);
                let Some(answer) = self.send(request).await? else { return Ok(()) };
                compare(&self.expected_subscription(&id), &answer.json)
            }
        }
    }

    pub(super) async fn list_subscriptions(&mut self) -> Result<()> {
        let answer = self.fetch(Request::new("GET /subscriptions", &[])).await?;
        let all =
            Vec::from_iter(self.model.consumers.keys().map(|id| self.expected_subscription(id)));
        compare(&json!({ "count": all.len(), "subscriptions": all }), &answer.json)
    }

    pub(super) async fn delete_consumer(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        let route = match self.is_group(&id) {
            true => "DELETE /consumer-groups/{id}",
            false => "DELETE /subscriptions/{id}",
        };
        let Some(answer) = self.send(self.request_for(route, &id)).await? else { return Ok(()) };
        self.model.consumers.remove(&id);
        compare(&json!({ "status": "deleted", "id": id }), &answer.json)
    }

    pub(super) fn expected_subscription(&self, id: &str) -> Value {
        let consumer = &self.model.consumers[id];
        let backlog = json!({
            "pending": self.model.expected_backlog(id, &self.model.places_read_by(id), false),
            "in_flight": consumer.cursors.values().map(|cursor| cursor.leases()).sum::<usize>(),
            "group": consumer.group.as_ref().map(|_| true),
        });
        merged(consumer.expected(id), &backlog)
    }
}
