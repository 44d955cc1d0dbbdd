//! The reports of what a deletion, a purge or new settings would destroy.

use anyhow::Result;
use serde_json::{Value, json};

use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::{between, compare, list};
use crate::worlds::cluster::http_api::model::{Entry, matches_pattern};
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::now;

impl Client {
    pub(super) async fn ask_for_consequences(&mut self) -> Result<()> {
        let id = self.draw_consumer();
        match self.rng.range(0, 3) {
            0 if self.is_group(&id) => self.consequences_of_topics(&id).await,
            0 | 1 => self.consequences_for_consumer(&id).await,
            _ => self.consequences_for_topic().await,
        }
    }

    async fn consequences_for_consumer(&mut self, id: &str) -> Result<()> {
        let (route, kind) = match self.is_group(id) {
            true => ("GET /consumer-groups/{id}/consequences", "group"),
            false => ("GET /subscriptions/{id}/consequences", "subscription"),
        };
        let Some(answer) = self.send(self.request_for(route, id)).await? else { return Ok(()) };
        let expected = json!({
            "unread": self.model.expected_backlog(id, &self.model.places_read_by(id), false),
            "members": self.model.consumers[id].members().len(),
        });
        let unread = count(&answer.json, kind)?;
        compare(&expected, &json!({ "unread": unread, "members": count(&answer.json, "members")? }))
    }

    /// Asks which topics a group would lose.
    async fn consequences_of_topics(&mut self, id: &str) -> Result<()> {
        let patterns = self.rng.pick(&["a.*", "b.one,a.two.deep", "a.>"]);
        let mut request = Request::new("GET /consumer-groups/{id}/consequences", &[id]);
        request.parameter("topics", patterns);
        let answer = self.fetch(request).await?;
        let mut places = self.model.places_read_by(id);
        places.retain(|(topic, at)| {
            *at == 0 && !patterns.split(',').any(|it| matches_pattern(it, topic))
        });
        let lost =
            Value::from_iter(places.iter().map(|it| json!({ "kind": "topic", "name": it.0 })));
        compare(&json!({ "consequences": lost, "incomplete": [] }), &answer.json)
    }

    async fn consequences_for_topic(&mut self) -> Result<()> {
        let name = self.draw_own_topic();
        let mut request = Request::new("GET /topics/{topic}/consequences", &[&name]);
        let mut places = self.model.places_of(std::slice::from_ref(&name));
        request.refuse_if(places.is_empty(), 404);
        let mut below = u64::MAX;
        let change = self.rng.pick(&[None, Some("delete"), Some("purge"), Some("update")]);
        change.into_iter().for_each(|change| request.parameter("of", change));
        if change == Some("purge") {
            (places, below) = self.draw_purge(&mut request, &name);
        } else if change == Some("update") {
            // None of these limits is so low that it removes a message now.
            below = 0;
            let settings = [
                ("retention", ["1h", "null"]),
                ("retention_bytes", ["1GiB", "null"]),
                ("compaction", ["true", "false"]),
                ("reset", ["retention", "ttl,compaction"]),
            ];
            for (setting, values) in settings {
                if self.rng.percent(50) {
                    request.parameter(setting, self.rng.pick(&values));
                }
            }
        }
        let Some(answer) = self.send(request).await? else { return Ok(()) };
        let removed = count(&answer.json, "messages")?;
        let topic = &self.model.topics[&name];
        let retained = places.iter().flat_map(|(_, partition)| topic.logs[*partition].retained());
        let (below, above): (Vec<_>, Vec<_>) = retained.partition(|(offset, _)| *offset < below);
        // New limits also remove messages whose TTL has ended, unless the node already has.
        let has_expired = |entry: &Entry| change == Some("update") && entry.has_expired(now());
        let expired = above.iter().filter(|(_, entry)| has_expired(entry)).count();
        let expected = between(below.len() as u64, (below.len() + expired) as u64);
        // The node estimates the count of a compacted topic.
        if topic.was_compacted { Ok(()) } else { compare(&expected, &removed.into()) }
    }
}

/// Returns the sum of the counts of one kind in a report, which must be complete.
fn count(report: &Value, kind: &str) -> Result<u64> {
    compare(&json!({ "incomplete": [] }), report)?;
    let of_kind = list(report, "consequences")?.iter().filter(|one| one["kind"] == kind);
    Ok(of_kind.filter_map(|one| one["count"].as_u64()).sum())
}
