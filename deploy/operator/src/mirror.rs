//! Reconciles SprawlMirrors. The operator never promotes or deletes a mirror, and never resumes
//! one that has failed, because each of those can lose messages.

use std::time::Duration;

use hyper::Method;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::context::{Scope, is_deleted};
use crate::error::{Error, Result};
use crate::resources::{
    SprawlMirror, SprawlMirrorSpec, SprawlMirrorStatus, now, parse_bytes, parse_time, rfc3339,
};
use crate::sprawl;

/// The time between measurements of the lag.
const RESYNC_INTERVAL: Duration = Duration::from_secs(15);
/// The time for which a measurement stays in the status. Each write starts a reconciliation.
const MEASUREMENT_SECONDS: i64 = 10;

pub async fn reconcile(scope: Scope, mirror: SprawlMirror) -> Result<Duration> {
    if is_deleted(&mirror) {
        return Ok(RESYNC_INTERVAL);
    }
    let old = mirror.status.clone().unwrap_or_default();
    let mut status = old.clone();
    let result = converge(&scope, &mirror).await;
    match &result {
        Ok(found) => record(&mut status, found, now()),
        Err(error) => status.conditions.set("Ready", false, error.reason(), &error.to_string()),
    }
    status.observed_generation = mirror.metadata.generation;
    status.conditions.observe(mirror.metadata.generation);
    if status != old {
        scope.write_status(&mirror, &status).await?;
        scope.report_readiness(&mirror, &old.conditions, &status.conditions).await;
    }
    result.map(|_| RESYNC_INTERVAL)
}

/// Applies the spec, and returns the mirror as Sprawl describes it.
async fn converge(scope: &Scope, mirror: &SprawlMirror) -> Result<Value> {
    let name = mirror.name_any();
    let mut settings = settings(&mirror.spec)?;
    let node = sprawl::connect(scope, &mirror.spec.cluster).await?;
    let path = format!("/mirrors/{name}");
    let found = match node.find::<Value>(&path).await? {
        // An update restarts a failed mirror, so it is sent only if a setting differs.
        Some(found) if found["status"] == "promoted" || has_settings(&found, &settings) => found,
        Some(_) => {
            let updated = node.send(Method::PATCH, &path, Some(&settings)).await?;
            scope.event(mirror, "Updated", &format!("applied the settings of mirror {name}")).await;
            updated
        }
        None => {
            settings["name"] = json!(name);
            let created = node.send(Method::POST, "/mirrors", Some(&settings)).await?;
            scope.event(mirror, "Created", &format!("created mirror {name}")).await;
            created
        }
    };
    match pause_action(&found, mirror.spec.paused) {
        Some(action) => node.send(Method::POST, &format!("{path}/{action}"), None).await,
        None => Ok(found),
    }
}

/// Returns the settings of the spec, in the form in which Sprawl reports them.
fn settings(spec: &SprawlMirrorSpec) -> Result<Value> {
    let invalid = || Error::Rejected("rateLimit is not a size such as 50Mi".into());
    let rate_limit = spec.rate_limit.as_deref().map(|text| parse_bytes(text).ok_or_else(invalid));
    Ok(json!({
        "source": spec.source,
        "topics": spec.topics,
        "token_secret": spec.token_secret,
        "ca_pem": spec.ca_pem,
        "rate_limit": rate_limit.transpose()?,
    }))
}

fn has_settings(found: &Value, settings: &Value) -> bool {
    settings.as_object().into_iter().flatten().all(|(name, value)| found[name] == *value)
}

/// Returns the request that pauses or resumes the mirror, if one is needed and safe.
fn pause_action(found: &Value, wants_pause: bool) -> Option<&'static str> {
    match found["status"].as_str()? {
        "starting" | "running" | "retrying" | "failed" if wants_pause => Some("pause"),
        // A failed topic would continue without the messages that its source has removed.
        "paused" if !wants_pause && failed_topic(found).is_none() => Some("resume"),
        _ => None,
    }
}

fn failed_topic(found: &Value) -> Option<&Value> {
    found["mirrored"].as_array()?.iter().find(|topic| topic["status"] == "failed")
}

/// Sets the condition `Ready`, and the lag unless it was measured a moment ago.
fn record(status: &mut SprawlMirrorStatus, found: &Value, now: i64) {
    let (reason, message) = match found["status"].as_str().unwrap_or_default() {
        _ if failed_topic(found).is_some() => ("Failed", "a topic has failed"),
        "running" => ("Ready", "the mirror is copying"),
        "starting" => ("Creating", "the source has not answered yet"),
        "paused" => ("Paused", "the mirror is paused"),
        "promoted" => ("Promoted", "the topics are writable, and no longer copied"),
        "retrying" => ("Retrying", "the source or a partition does not answer"),
        _ => ("Failed", "the mirror has failed"),
    };
    let error = failed_topic(found).unwrap_or(found)["error"].as_str();
    let message = error.map_or_else(|| message.to_owned(), |error| format!("{message}: {error}"));
    status.conditions.set("Ready", reason == "Ready", reason, &message);
    let measured = status.measured_at.as_deref().and_then(parse_time);
    if measured.is_none_or(|then| !(0..MEASUREMENT_SECONDS).contains(&(now - then))) {
        status.lag_messages = found["lag_messages"].as_u64();
        status.lag_seconds = found["lag_seconds"].as_f64().map(|seconds| seconds as u64);
        status.measured_at = Some(rfc3339(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_is_needed_only_if_a_setting_differs() {
        let example: SprawlMirror =
            serde_saphyr::from_str(include_str!("../examples/mirror.yaml")).expect("example");
        let wanted = settings(&example.spec).expect("settings");
        assert_eq!(wanted["rate_limit"], 50 << 20);
        let mut found = wanted.clone();
        found["status"] = json!("failed");
        assert!(has_settings(&found, &wanted));
        found["ca_pem"] = json!("set through the API");
        assert!(!has_settings(&found, &wanted));
    }

    #[test]
    fn only_a_paused_mirror_without_failed_topics_is_resumed() {
        let action = |status: &str, topic: &str, wants_pause| {
            pause_action(&json!({"status": status, "mirrored": [{"status": topic}]}), wants_pause)
        };
        assert_eq!(action("running", "mirroring", true), Some("pause"));
        assert_eq!(action("paused", "mirroring", true), None);
        assert_eq!(action("paused", "mirroring", false), Some("resume"));
        assert_eq!(action("paused", "failed", false), None);
        assert_eq!(action("failed", "mirroring", false), None);
        assert_eq!(action("promoted", "promoted", true), None);
    }

    #[test]
    fn condition_changes_at_once_and_lag_only_after_a_while() {
        let mut status = SprawlMirrorStatus::default();
        let running = json!({"status": "running", "lag_messages": 7, "lag_seconds": 2.5});
        record(&mut status, &running, 100);
        assert_eq!(status.conditions.get("Ready").expect("condition").status, "True");
        let failed = json!({"status": "failed", "error": "no token", "lag_messages": 9});
        record(&mut status, &failed, 101);
        let ready = status.conditions.get("Ready").expect("condition");
        assert_eq!(ready.message, "the mirror has failed: no token");
        assert_eq!((status.lag_messages, status.lag_seconds), (Some(7), Some(2)));
        record(&mut status, &failed, 100 + MEASUREMENT_SECONDS);
        assert_eq!(status.lag_messages, Some(9));
    }
}
