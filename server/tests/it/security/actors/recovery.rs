//! Redrives and restores, which an operator's tool repeats until nothing is left.

use serde_json::{Value, json};

use super::tenant::{STEP_WAIT, Tenant};
use super::{Actor, Outcome};
use crate::http::request;
use crate::process::eventually;
use crate::security::ADMIN_TOKEN;

/// One topic for each message of a case: before, at and after the stop.
const ARCHIVED_TOPICS: usize = 3;

pub(super) fn redrive(tenant: &mut Tenant) -> Outcome<Actor> {
    tenant.admin("PUT /topics/NAME.letters", json!({}));
    Ok(Box::new(|tenant| {
        tenant.send_each(|tenant, payload| {
            let headers = json!({"Sprawl-Dead-Topic": "NAME.out"});
            let letter = json!({"topic": "NAME.letters", "headers": headers, "payload": payload});
            tenant.admin("POST /publish", letter);
            Ok(())
        })?;
        tenant.attempt("POST /topics/NAME.letters/redrive", json!({"max": 10})).map(drop)
    }))
}

/// Restores one topic for each message, which has passed once its topic exists.
pub(super) fn restore(tenant: &mut Tenant) -> Outcome<Actor> {
    let topics: Vec<_> = (0..ARCHIVED_TOPICS).map(|at| format!("{}.{at}", tenant.name)).collect();
    if tenant.received.is_empty() {
        tenant.become_cluster_admin();
        for topic in &topics {
            let source = &tenant.fixture.source.0.address;
            let path = format!("/topics/{topic}");
            assert_eq!(request(source, "PUT", &path, "{}").status, 200);
        }
    }
    let cluster = eventually("the backup", || {
        std::thread::park_timeout(STEP_WAIT);
        let all = tenant.admin("GET /store/archives", Value::Null);
        let last = json!(topics.last());
        let has_all = |one: &&Value| one["topics"].as_array().is_some_and(|it| it.contains(&last));
        Some(all["archives"].as_array()?.iter().find(has_all)?["cluster_id"].clone())
    });
    Ok(Box::new(move |tenant| {
        let mut missing = topics.iter().skip(tenant.received.len());
        let outcome = tenant.send_each(|tenant, _| {
            let body = json!({"cluster_id": cluster, "topic": missing.next()});
            tenant.attempt("POST /store/archives/restore", body).map(drop)
        });
        for (at, topic) in topics.iter().enumerate() {
            if tenant.try_send(ADMIN_TOKEN, &format!("GET /topics/{topic}"), Value::Null).0 == 200 {
                tenant.received.insert(at);
            }
        }
        outcome
    }))
}
