//! The cluster's defaults, which new topics take and existing ones ignore.

use anyhow::Result;
use serde_json::{Value, json};

use crate::worlds::cluster::http_api::client::Client;
use crate::worlds::cluster::http_api::expectation::{compare, list};
use crate::worlds::cluster::http_api::model::default_settings;
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{DAY, HOUR, seconds};

impl Client {
    pub(super) async fn change_defaults(&mut self) -> Result<()> {
        let mut request = Request::new("PATCH /cluster/defaults", &[]);
        request.fields = json!({});
        // The valid values of each setting, and an invalid one.
        let choices = [
            ("max_message_bytes", json!([40, 1_024, null]), json!((64 << 20) + 1)),
            ("min_in_sync", json!([1, null]), json!(6)),
            ("partitions", json!([1, 2, 3]), json!(0)),
            ("replication", json!([3, 5]), json!(6)),
            ("retention", json!([seconds(HOUR), seconds(30 * DAY), null]), json!(0.5)),
            ("retention_bytes", json!([1 << 30, null]), json!(1_000)),
        ];
        let mut configured = self.model.defaults.clone();
        let mut reset = Vec::new();
        for (name, values, invalid) in &choices {
            if self.rng.percent(15) {
                reset.push(*name);
                configured.remove(*name);
            }
            let value = self.choose(values.as_array().into_iter().flatten());
            if self.wants_fault() {
                request.field(name, invalid.clone());
                request.refusals.push(422);
            } else if let Some(value) = value.filter(|_| self.wants_option()) {
                request.field(name, value.clone());
                configured.insert((*name).to_owned(), value.clone());
            }
        }
        if !reset.is_empty() {
            request.field("reset", reset);
        }
        let answer = match self.send(request).await? {
            Some(answer) => {
                self.model.defaults = configured;
                answer
            }
            None => self.fetch(Request::new("GET /cluster/defaults", &[])).await?,
        };
        let settings = default_settings(&self.model.defaults);
        let expected = choices.iter().map(|(name, ..)| (*name, settings[*name].clone()));
        compare(&expected.collect(), &answer.json)?;
        let mut names = list(&answer.json, "configured")?.to_vec();
        names.sort_by_key(Value::to_string);
        compare(&self.model.defaults.keys().cloned().collect(), &names.into())
    }
}
