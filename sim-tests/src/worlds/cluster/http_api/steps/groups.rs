//! Consumer groups: their settings, their members and their assignments.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::delivery_settings::differing;
use super::positions::Position;
use crate::worlds::cluster::http_api::client::{COMMIT_MS, Client, STEP_MS, WAIT_MAX_MS};
use crate::worlds::cluster::http_api::expectation::{compare, exactly, list, merged, number, text};
use crate::worlds::cluster::http_api::model::{Group, Member};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{HOUR, now, seconds, sleep, span};

const MEMBERS_MAX: usize = 3;
const DEFAULT_SESSION_MS: u64 = 30_000;
/// The interval between heartbeats. No session ends in a run; `--lifecycle` lets them.
const HEARTBEAT_MS: u64 = 10_000;
const GROUP: &str = "GET /consumer-groups/{id}";
const HEARTBEAT: &str = "POST /subscriptions/{id}/heartbeat";
/// The fields of a group that a request may have, but that have no effect.
const READ_ONLY: [&str; 9] = [
    "assignments",
    "coordinator",
    "generation",
    "lag",
    "leader",
    "matched",
    "members",
    "protocol",
    "state",
];

impl Client {
    pub(super) async fn join(&mut self) -> Result<()> {
        let id = self.draw_name(true);
        let mut request = Request::new("POST /subscribe", &[]);
        request.field("group", id.clone());
        let wanted = self.draw_definition(&mut request, &id);
        let session_timeout = self.draw_session_timeout(&mut request);
        let instance = self.rng.percent(40).then(|| self.rng.pick(&["i1", "i2"]).to_owned());
        if let Some(instance) = &instance {
            request.field(self.rng.pick(&["instance_id", "id"]), instance.clone());
        }
        let mut replaced = None;
        let mut ignored = Vec::new();
        if let Some(existing) = self.model.consumers.get(&id) {
            request.refuse_if(existing.group.is_none() || existing.topics != wanted.topics, 409);
            if request.refusals.is_empty() && self.rng.percent(30) {
                request.field("topics", Value::Null);
            }
            let mut members = existing.members().iter();
            let same = members.find(|one| instance.is_some() && one.instance == instance);
            replaced = same.map(|member| (member.id.clone(), existing.partitions_of(&member.id)));
            // The manual asks a static member to settle its messages before it restarts.
            let is_busy = replaced.is_some() && existing.cursors.values().any(|it| it.leases() > 0);
            if is_busy || replaced.is_none() && existing.members().len() == MEMBERS_MAX {
                return Ok(());
            }
            ignored = differing(&wanted.given, existing);
        }
        let Some(answer) = self.send(request).await? else { return Ok(()) };

        if !self.model.consumers.contains_key(&id) {
            self.create_consumer(&id, &wanted, Some(new_group()));
        }
        let member = text(&answer.json, "id")?.to_owned();
        let group = self.model.consumer_mut(&id).group_mut();
        let generation = group.generation;
        ensure!(number(&answer.json, "generation")? > generation, "it was already {generation}");
        let mut expected = json!({
            "status": "subscribed", "group": id, "topics": wanted.topics,
            "session_timeout": session_timeout.unwrap_or(group.settings["session_timeout"].clone()),
            "ignored": Some(ignored).filter(|names| !names.is_empty()),
        });
        if let Some((replaced, partitions)) = replaced {
            group.remove(&replaced);
            expected["partitions"] = partitions;
        }
        group.members.push(Member { id: member.clone(), instance, renewed: now() });
        group.assigned = None;
        compare(&expected, &answer.json)?;
        self.learn_assignments().await?;
        let partitions = self.model.consumers[&id].partitions_of(&member);
        compare(&json!({ "partitions": partitions }), &answer.json).context("the join")
    }

    /// Sends a heartbeat, describes a member or leaves, also as a member that has left.
    pub(super) async fn act_as_member(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        let Some(consumer) = self.model.consumers.get(&id) else { return Ok(()) };
        let Some(group) = &consumer.group else {
            let mut request = Request::new(HEARTBEAT, &[&id]);
            request.refusals.push(409);
            return self.send(request).await.map(drop);
        };
        let departed = group.departed.clone();
        let members = Vec::from_iter(group.members.iter().map(|member| member.id.clone()));
        let Some(member) = self.choose(members.iter().chain(&departed)) else { return Ok(()) };
        let routes = [HEARTBEAT, "GET /subscriptions/{id}", "DELETE /subscriptions/{id}"];
        let mut request = Request::new(self.rng.pick(&routes), &[member]);
        request.refuse_if(!members.contains(member), 404);
        let method = request.method();
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let assignment = self.expected_assignment(&id, member);
        let expected = match method {
            "POST" => assignment,
            "GET" => merged(self.expected_subscription(&id), &assignment),
            _ => {
                self.model.consumer_mut(&id).group_mut().remove(member);
                json!({ "status": "deleted", "id": member })
            }
        };
        compare(&expected, &answer.json)
    }

    pub(super) async fn configure_group(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        if self.is_group(&id) { self.update_group(&id).await } else { self.create_group().await }
    }

    pub(super) async fn describe_group(&mut self, id: &str) -> Result<Value> {
        let answer = self.fetch(Request::new(GROUP, &[id])).await?;
        compare(&self.expected_group(id, true), &answer.json)?;
        Ok(answer.json)
    }

    pub(super) async fn list_groups(&mut self) -> Result<()> {
        let answer = self.fetch(Request::new("GET /consumer-groups", &[])).await?;
        let ids = self.model.consumers.keys().filter(|id| self.is_group(id));
        let all = Vec::from_iter(ids.map(|id| self.expected_group(id, true)));
        compare(&json!({ "count": all.len(), "groups": all }), &answer.json)
    }

    /// Adopts the assignment of each group whose members or partitions have changed.
    pub(crate) async fn learn_assignments(&mut self) -> Result<()> {
        for id in Vec::from_iter(self.model.consumers.keys().cloned()) {
            let places = self.model.places_read_by(&id);
            let group = self.model.consumers[&id].group.as_ref();
            if group.is_none_or(|group| group.assigned.as_ref() == Some(&places)) {
                continue;
            }
            let limit = now() + WAIT_MAX_MS;
            sleep(COMMIT_MS).await;
            loop {
                let answer = self.fetch(Request::new(GROUP, &[&id])).await?;
                match self.adopt_assignment(&id, &answer.json) {
                    Ok(()) => break,
                    Err(error) if now() > limit => return Err(error.context("the assignment")),
                    Err(_) => sleep(STEP_MS).await,
                }
            }
            self.model.consumer_mut(&id).group_mut().assigned = Some(places);
            self.model.hand_over();
            if self.model.consumers[&id].cursors.values().any(|cursor| cursor.is_draining()) {
                self.model.count("drains");
            }
            sleep(2 * COMMIT_MS).await;
        }
        Ok(())
    }

    pub(crate) async fn renew_sessions(&mut self) -> Result<()> {
        let mut due = Vec::new();
        for (id, consumer) in &mut self.model.consumers {
            let members = consumer.group.iter_mut().flat_map(|group| &mut group.members);
            for member in members.filter(|member| member.renewed + HEARTBEAT_MS < now()) {
                member.renewed = now();
                due.push((id.clone(), member.id.clone()));
            }
        }
        for (id, member) in due {
            let answer = self.fetch(Request::new(HEARTBEAT, &[&member])).await?;
            compare(&self.expected_assignment(&id, &member), &answer.json)
                .context("a heartbeat")?;
        }
        Ok(())
    }

    async fn create_group(&mut self) -> Result<()> {
        let mut request = Request::new("POST /consumer-groups", &[]);
        let id = self.draw_new_id(&mut request, true);
        request.refuse_if(self.model.consumers.contains_key(&id), 409);
        let wanted = self.draw_definition(&mut request, &id);
        let settings = self.draw_group_settings(&mut request);
        if self.wants_option() {
            READ_ONLY.into_iter().for_each(|name| request.field(name, "ignored"));
        }
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        ensure!(answer.status == 201, "the status must be 201");
        let id = if id.is_empty() { text(&answer.json, "id")? } else { &id };
        let group = new_group();
        let group = Group { settings: merged(group.settings, &settings), ..group };
        self.create_consumer(id, &wanted, Some(group));
        compare(&self.expected_group(id, false), &answer.json)
    }

    async fn update_group(&mut self, id: &str) -> Result<()> {
        let mut request = Request::new("PUT /consumer-groups/{id}", &[id]);
        // A client may send back what it has read.
        request.fields =
            if self.rng.percent(35) { self.describe_group(id).await? } else { json!({}) };
        let topics = self.rng.percent(35).then(|| self.draw_topics(&mut request));
        let given = self.draw_delivery(&mut request, Some(id));
        let settings = self.draw_group_settings(&mut request);
        if self.wants_fault() {
            request.field("id", "another");
            request.refusals.push(422);
        }
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let before = self.model.places_read_by(id);
        let consumer = self.model.consumer_mut(id);
        consumer.settings = merged(consumer.settings.take(), &given);
        let group = consumer.group_mut();
        group.settings = merged(group.settings.take(), &settings);
        group.assigned = None;
        if let Some(topics) = topics.filter(|topics| *topics != consumer.topics) {
            consumer.topics.clone_from(&topics);
            self.create_named_topics(&topics);
            self.model.match_topics();
        }
        compare(&self.expected_group(id, false), &answer.json)?;

        // The manual does not say where a group starts in an added topic, so the client moves it.
        let after = self.model.places_read_by(id);
        self.model.deliveries.retain(|one| one.consumer != id || after.contains(&one.place));
        self.await_nodes().await?;
        self.learn_assignments().await?;
        for (topic, _) in after.iter().filter(|place| place.1 == 0 && !before.contains(place)) {
            self.await_gap(STEP_MS).await?;
            let position = self.rng.pick(&[Position::Earliest, Position::Latest]);
            self.seek_topic(id, topic, position).await?;
        }
        Ok(())
    }

    /// Draws the settings that only groups have, and returns them as responses show them.
    fn draw_group_settings(&mut self, request: &mut Request) -> Value {
        let mut given = json!({});
        if let Some(timeout) = self.draw_session_timeout(request) {
            given["session_timeout"] = timeout;
        } else if request.fields.get("session_timeout").is_none() && self.rng.percent(15) {
            request.field("session_timeout", Value::Null);
            given["session_timeout"] = seconds(DEFAULT_SESSION_MS);
        }
        if let Some(team) = self.draw_option(&[Some("red"), Some("blue"), None]) {
            let labels = team.map(|team| json!({ team: "yes" }));
            request.field("metadata", labels.clone());
            given["metadata"] = labels.unwrap_or(json!({}));
        }
        given
    }

    fn draw_session_timeout(&mut self, request: &mut Request) -> Option<Value> {
        let faulty = self.wants_fault().then(|| self.rng.pick(&[999, HOUR + 1]));
        let timeout = faulty.or(self.draw_option(&[45_000, HOUR]))?;
        request.field("session_timeout", span(&mut self.rng, timeout));
        request.refuse_if(faulty.is_some(), 422);
        Some(seconds(timeout))
    }

    /// Checks that the members divide the partitions evenly, and adopts their assignment.
    fn adopt_assignment(&mut self, id: &str, seen: &Value) -> Result<()> {
        let consumer = self.model.consumer_mut(id);
        let assignments = list(seen, "assignments")?;
        ensure!(assignments.len() == consumer.members().len(), "wrong number of members");
        let mut owners = Vec::new();
        let mut counts = BTreeSet::new();
        for member in consumer.members() {
            let found = assignments.iter().find(|one| one["member_id"] == *member.id);
            let found = found.with_context(|| format!("{} is no member", member.id))?;
            compare(&json!({ "instance_id": member.instance }), found)?;
            let partitions = list(found, "partitions")?;
            counts.insert(partitions.len());
            for one in partitions {
                let place = (text(one, "topic")?.to_owned(), number(one, "partition")? as usize);
                owners.push((place, member.id.clone()));
            }
        }
        owners.sort();
        let is_complete = owners.iter().map(|(place, _)| place).eq(consumer.cursors.keys());
        ensure!(is_complete || counts.is_empty(), "each partition must have one member");
        let spread = counts.last().zip(counts.first()).map_or(0, |(most, fewest)| most - fewest);
        ensure!(spread <= 1, "the members' shares are uneven");
        let generation = number(seen, "generation")?;
        ensure!(generation >= consumer.group_mut().generation, "the generation has fallen");
        consumer.group_mut().generation = generation;
        let mut owners = owners.into_iter();
        for cursor in consumer.cursors.values_mut() {
            cursor.target = owners.next().map(|(_, member)| member);
        }
        Ok(())
    }

    fn expected_assignment(&self, id: &str, member: &str) -> Value {
        let consumer = &self.model.consumers[id];
        json!({
            "id": member, "group": id, "partitions": consumer.partitions_of(member),
            "generation": consumer.group.as_ref().map(|group| group.generation),
        })
    }

    /// Expects a `ConsumerGroup`. Its lag and members count only if the model `is_current`.
    fn expected_group(&self, id: &str, is_current: bool) -> Value {
        let consumer = &self.model.consumers[id];
        let group = consumer.group.as_ref().expect("the consumer is a group");
        let mut expected = merged(consumer.expected(id), &group.settings);
        expected["metadata"] = exactly(expected["metadata"].take());
        expected["protocol"] = "http".into();
        if is_current {
            expected["lag"] = self.model.expected_backlog(id, &self.model.places_read_by(id), true);
            if group.members.is_empty() {
                expected["state"] = "empty".into();
            }
            // The manual does not say which place a static member takes when it returns.
            if group.members.iter().all(|member| member.instance.is_none()) {
                expected["members"] = group.members.iter().map(|one| one.id.clone()).collect();
                expected["leader"] = group.members.first().map(|one| one.id.clone()).into();
            }
        }
        expected
    }
}

impl Group {
    fn remove(&mut self, member: &str) {
        self.members.retain(|one| one.id != member);
        self.departed = Some(member.to_owned());
        self.assigned = None;
    }
}

fn new_group() -> Group {
    let settings = json!({ "session_timeout": seconds(DEFAULT_SESSION_MS), "metadata": {} });
    Group { settings, ..Group::default() }
}
