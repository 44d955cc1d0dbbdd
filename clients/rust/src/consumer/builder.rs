//! The settings of a consumer.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};

use super::Consumer;
use super::delivery::NACK_DELAY_MAX;
use super::session::Subscription;
use super::state::TOKENS_MAX;
use crate::codec::duration_text;
use crate::error::{Error, require};
use crate::keyring::Keyring;
use crate::subscriptions::SubscriptionSettings;
use crate::transport::{self, Transport};

const PULL_MESSAGES_MAX: usize = 1_000;
const CONCURRENCY_MAX: usize = 1_000;
const POLL_WAIT_MIN: Duration = Duration::from_millis(10);
const POLL_WAIT_MAX: Duration = Duration::from_secs(30);

type ErrorHook = Box<dyn Fn(&str, &Error) + Send + Sync>;

/// The position at which a new subscription or group starts, or to which one seeks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// After the messages that exist. This is the default.
    Latest,
    /// At the first retained message.
    Earliest,
    /// At this offset of each partition.
    Offset(u64),
    /// At this RFC 3339 time, such as `2026-01-01T00:00:00Z`.
    Time(String),
}

/// The settings of a [`Consumer`]. An existing subscription rejects other delivery settings, and
/// a group ignores them, unless [`update_existing`](Self::update_existing) is set.
#[must_use]
pub struct ConsumerBuilder {
    transport: Arc<Transport>,
    name: String,
    is_group: bool,
    /// The fields of the subscribe request.
    fields: Map<String, Value>,
    settings: Settings,
}

/// The settings that stay in the client.
pub(super) struct Settings {
    pub(super) pull_messages: usize,
    pub(super) max_unsettled: usize,
    pub(super) max_lease: Duration,
    pub(super) poll_wait: Duration,
    pub(super) concurrency: usize,
    pub(super) retry_delay: Duration,
    pub(super) max_retry_delay: Duration,
    update_existing: bool,
    pub(super) keyring: Option<Keyring>,
    pub(super) allow_plaintext: bool,
    pub(super) on_error: Option<ErrorHook>,
}

impl Start {
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::Latest => "latest".to_owned(),
            Self::Earliest => "earliest".to_owned(),
            Self::Offset(offset) => offset.to_string(),
            Self::Time(time) => time,
        }
    }
}

impl ConsumerBuilder {
    pub(crate) fn new(transport: Arc<Transport>, name: String, is_group: bool) -> Self {
        let settings = Settings {
            pull_messages: 100,
            max_unsettled: 1_000,
            max_lease: Duration::from_secs(60 * 60),
            poll_wait: Duration::from_secs(2),
            concurrency: 1,
            retry_delay: Duration::from_secs(2),
            max_retry_delay: Duration::from_secs(5 * 60),
            update_existing: false,
            keyring: None,
            allow_plaintext: false,
            on_error: None,
        };
        Self { transport, name, is_group, fields: Map::new(), settings }
    }

    /// Sets the topic names and patterns. Without them, the subscription or group must exist.
    pub fn topics(self, topics: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.field("topics", topics.into_iter().map(Into::into).collect::<Vec<String>>())
    }

    /// Sets the position at which a new subscription or group starts.
    pub fn start(self, start: Start) -> Self {
        self.field("from", start.into_text())
    }

    /// Sets the length of a lease. The default is 30 s.
    pub fn ack_wait(self, wait: Duration) -> Self {
        self.field("ack_wait", duration_text(wait))
    }

    /// Sets the number of deliveries before a message is dead-lettered. The default is 5.
    pub fn max_deliver(self, count: u32) -> Self {
        self.field("max_deliver", count)
    }

    /// Sets the delays before the second delivery, the third, and so on.
    pub fn backoff(self, delays: impl IntoIterator<Item = Duration>) -> Self {
        self.field("backoff", delays.into_iter().map(duration_text).collect::<Vec<_>>())
    }

    /// Sets the idle time after which the node deletes the subscription or group; `None` means
    /// never, which is the default. If the node generates the id, the default is 7 days.
    pub fn expires(self, idle: Option<Duration>) -> Self {
        self.field("expires", idle.map(duration_text))
    }

    /// Sets a filter of the HTTP API, such as `{"headers": {"region": "eu"}}`.
    pub fn filter(self, filter: Value) -> Self {
        self.field("filter", filter)
    }

    /// Makes a member replace the one of that name, and take over its partitions.
    pub fn instance_id(self, id: impl Into<String>) -> Self {
        self.field("instance_id", id.into())
    }

    /// Sets the time after which a group removes this member if it is unresponsive.
    pub fn session_timeout(self, timeout: Duration) -> Self {
        self.field("session_timeout", duration_text(timeout))
    }

    /// Applies the given delivery settings to the subscription or group if it exists.
    pub fn update_existing(mut self, is_enabled: bool) -> Self {
        self.settings.update_existing = is_enabled;
        self
    }

    /// Limits the handlers that [`Consumer::run`] runs at once. The default is 1, and the maximum
    /// 1,000.
    pub fn concurrency(mut self, count: usize) -> Self {
        self.settings.concurrency = count;
        self
    }

    /// Sets the delay after a message's first failure in [`Consumer::run`], which grows fourfold
    /// with each attempt. The default is 2 s. A [`backoff`](Self::backoff) takes precedence.
    pub fn retry_delay(mut self, delay: Duration) -> Self {
        self.settings.retry_delay = delay;
        self
    }

    /// Limits the growth of the retry delay. The default is 5 minutes, and the maximum 7 days.
    pub fn max_retry_delay(mut self, delay: Duration) -> Self {
        self.settings.max_retry_delay = delay;
        self
    }

    /// Sets the wait of a long poll, from 10 ms to 30 s. The default is 2 s.
    pub fn poll_wait(mut self, wait: Duration) -> Self {
        self.settings.poll_wait = wait;
        self
    }

    /// Limits the messages of one pull. The default is 100, and the maximum 1,000. A slow consumer
    /// pulls fewer.
    pub fn pull_messages(mut self, count: usize) -> Self {
        self.settings.pull_messages = count;
        self
    }

    /// Sets the number of leased messages at which the consumer stops pulling. The default is
    /// 1,000, and the maximum 10,000.
    pub fn max_unsettled(mut self, count: usize) -> Self {
        self.settings.max_unsettled = count;
        self
    }

    /// Sets the time after receipt at which lease extension stops. The default is one hour.
    pub fn max_lease(mut self, time: Duration) -> Self {
        self.settings.max_lease = time;
        self
    }

    /// Decrypts payloads with a keyring.
    pub fn keyring(mut self, keyring: Keyring) -> Self {
        self.settings.keyring = Some(keyring);
        self
    }

    /// Accepts unencrypted payloads and tombstones despite a keyring. They are not authenticated.
    pub fn allow_plaintext(mut self, is_allowed: bool) -> Self {
        self.settings.allow_plaintext = is_allowed;
        self
    }

    /// Sets a hook that gets the errors of handlers and background requests instead of the log. It
    /// gets the operation (`handler`, `pull`, `ack`, `nack`, `release`, `extend` or `heartbeat`),
    /// and must not block. Outages are also logged.
    pub fn on_error(mut self, hook: impl Fn(&str, &Error) + Send + Sync + 'static) -> Self {
        self.settings.on_error = Some(Box::new(hook));
        self
    }

    /// Creates or attaches to the subscription, or joins the group.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a setting that is out of range, or the error of the last request.
    pub async fn subscribe(self) -> Result<Consumer, Error> {
        let Self { transport, name, is_group, mut fields, settings } = self;
        require(!name.is_empty(), format_args!("the subscription or group has no name"))?;
        for (name, value, max) in [
            ("pull_messages", settings.pull_messages, PULL_MESSAGES_MAX),
            ("max_unsettled", settings.max_unsettled, TOKENS_MAX),
            ("concurrency", settings.concurrency, CONCURRENCY_MAX),
        ] {
            require((1..=max).contains(&value), format_args!("{name} must be 1 to {max}"))?;
        }
        for (name, value, min, max) in [
            ("poll_wait", settings.poll_wait, POLL_WAIT_MIN, POLL_WAIT_MAX),
            ("retry_delay", settings.retry_delay, Duration::ZERO, NACK_DELAY_MAX),
            ("max_retry_delay", settings.max_retry_delay, Duration::ZERO, NACK_DELAY_MAX),
        ] {
            require(
                (min..=max).contains(&value),
                format_args!("{name} must be {min:?} to {max:?}"),
            )?;
        }
        for name in ["instance_id", "session_timeout"] {
            let is_allowed = is_group || !fields.contains_key(name);
            require(is_allowed, format_args!("{name} requires a group"))?;
        }
        if settings.update_existing
            && let Some(named) = SubscriptionSettings::named_in(&fields)
            && let Err(error) = named.apply(&transport, &name).await
            && error.status() != Some(404)
        {
            return Err(error);
        }
        if is_group {
            // With an instance id, a retried join replaces the member that a lost response left
            // behind, which would otherwise hold partitions until its session expired.
            let generated = format!("rust-{}", transport::random_id()?);
            fields.entry("instance_id").or_insert(generated.into());
        }
        fields.insert(if is_group { "group" } else { "id" }.to_owned(), name.as_str().into());
        let subscription = Subscription { transport, name, is_group, request: fields.into() };
        Consumer::start(subscription, settings).await
    }

    fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.to_owned(), value.into());
        self
    }
}

impl fmt::Debug for ConsumerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerBuilder").field("name", &self.name).finish_non_exhaustive()
    }
}
