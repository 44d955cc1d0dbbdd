//! Subscribing, joining a group and leaving it.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use crate::error::Error;
use crate::log;
use crate::transport::{Request, Transport, decode, resource_path};

/// The least timeout of a heartbeat, an extension, or the leave after a failed join.
pub(super) const UPKEEP_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The longest lease or session that the consumer's timers use.
const PERIOD_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A subscription or a group, and the request that subscribes to it.
pub(super) struct Subscription {
    pub(super) transport: Arc<Transport>,
    pub(super) name: String,
    pub(super) is_group: bool,
    pub(super) request: Value,
}

/// A subscription, or one membership of a group.
pub(super) struct Session {
    pub(super) path: String,
    /// The session timeout of a member; `None` for a subscription.
    pub(super) timeout: Option<Duration>,
}

/// The settings of the subscription or group that the consumer depends on.
#[derive(Clone, Copy)]
pub(super) struct DeliverySettings {
    pub(super) ack_wait: Duration,
    pub(super) has_backoff: bool,
}

/// The result of joining a group, or of attaching to a subscription.
pub(super) struct Joined {
    pub(super) session: Arc<Session>,
    pub(super) delivery: DeliverySettings,
}

impl DeliverySettings {
    pub(super) fn parse(description: &Value) -> Result<Self, Error> {
        let has_backoff = description["backoff"].as_array().is_some_and(|it| !it.is_empty());
        Ok(Self { ack_wait: period(description, "ack_wait")?, has_backoff })
    }
}

impl Subscription {
    /// Subscribes, and reads the settings in effect, which may differ from the requested ones.
    pub(super) async fn join(&self) -> Result<Joined, Error> {
        let mut joined = Value::Null;
        if self.is_group || self.request.get("topics").is_some() {
            let request = Request::json(Method::POST, "/subscribe", Some(&self.request));
            joined = decode(&self.transport.call(&request).await?)?;
        }
        if let Some(names) = joined.get("ignored") {
            let group = &self.name;
            log::warn(format_args!(
                "the existing group {group:?} ignored {names}; set update_existing to apply them"
            ));
        }
        let id = if self.is_group { joined["id"].as_str() } else { Some(self.name.as_str()) };
        let path = resource_path("subscriptions", id.ok_or_else(|| missing("id"))?)?;
        let session = self.describe(&path, &joined).await;
        if session.is_err() {
            // If this fails too, the session expires.
            let _ = tokio::time::timeout(UPKEEP_TIMEOUT_MIN, self.leave(&path)).await;
        }
        session
    }

    /// Ends the membership at `path`. A subscription continues to exist.
    pub(super) async fn leave(&self, path: &str) -> Result<(), Error> {
        if !self.is_group {
            return Ok(());
        }
        match self.transport.call(&Request::json(Method::DELETE, path, None)).await {
            Err(error) if error.status() != Some(404) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn describe(&self, path: &str, joined: &Value) -> Result<Joined, Error> {
        let timeout = if self.is_group { Some(period(joined, "session_timeout")?) } else { None };
        let body = self.transport.call(&Request::json(Method::GET, path, None)).await?;
        let delivery = DeliverySettings::parse(&decode(&body)?)?;
        Ok(Joined { session: Arc::new(Session { path: path.to_owned(), timeout }), delivery })
    }
}

fn period(document: &Value, name: &str) -> Result<Duration, Error> {
    let period = document[name].as_f64().and_then(|it| Duration::try_from_secs_f64(it).ok());
    let period = period.filter(|period| !period.is_zero());
    period.map(|period| period.min(PERIOD_MAX)).ok_or_else(|| missing(name))
}

fn missing(name: &str) -> Error {
    Error::Protocol(format!("{name} is missing"))
}
