//! The settings of a producer.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::Producer;
use crate::error::{Error, require};
use crate::keyring::Keyring;
use crate::message::TraceContext;
use crate::transport::Transport;

const BATCH_MESSAGES_MAX: usize = 10_000;
/// The limit for a request and for the buffer. A semaphore counts no further on 32-bit targets.
const BYTES_MAX: usize = 500 << 20;
const LANES_MAX: usize = 4;
/// Retries must end within the two minutes for which a partition remembers an id.
const DELIVERY_TIMEOUT_MAX: Duration = Duration::from_secs(100);

type TraceHook = Box<dyn Fn() -> Option<TraceContext> + Send + Sync>;

/// The settings of a [`Producer`].
#[must_use]
pub struct ProducerBuilder {
    transport: Arc<Transport>,
    settings: Settings,
}

pub(super) struct Settings {
    pub(super) linger: Duration,
    pub(super) batch_messages: usize,
    pub(super) batch_bytes: usize,
    pub(super) buffer_bytes: usize,
    pub(super) max_in_flight: usize,
    pub(super) delivery_timeout: Duration,
    pub(super) keyring: Option<Keyring>,
    pub(super) trace: Option<TraceHook>,
}

impl ProducerBuilder {
    pub(crate) fn new(transport: Arc<Transport>) -> Self {
        let settings = Settings {
            linger: Duration::from_millis(5),
            batch_messages: 1_000,
            batch_bytes: 1 << 20,
            buffer_bytes: 32 << 20,
            max_in_flight: LANES_MAX,
            delivery_timeout: Duration::from_secs(60),
            keyring: None,
            trace: None,
        };
        Self { transport, settings }
    }

    /// Sets the time for which a batch waits for more messages. The default is 5 ms.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.settings.linger = linger;
        self
    }

    /// Limits the messages of a request. The default is 1,000, and the maximum 10,000.
    pub fn batch_messages(mut self, count: usize) -> Self {
        self.settings.batch_messages = count;
        self
    }

    /// Limits a request with more than one message. The default is 1 MiB, and the maximum 500 MiB.
    pub fn batch_bytes(mut self, bytes: usize) -> Self {
        self.settings.batch_bytes = bytes;
        self
    }

    /// Limits the memory of unfinished messages. The default is 32 MiB, and the maximum 500 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.settings.buffer_bytes = bytes;
        self
    }

    /// Sets the number of concurrent batches, each with one request per leader. The default and the
    /// maximum are 4.
    pub fn max_in_flight(mut self, count: usize) -> Self {
        self.settings.max_in_flight = count;
        self
    }

    /// Limits the time for which a queued message is retried. The default is 60 s, and the maximum
    /// 100 s.
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.settings.delivery_timeout = timeout;
        self
    }

    /// Encrypts payloads with the first key of a keyring.
    pub fn keyring(mut self, keyring: Keyring) -> Self {
        self.settings.keyring = Some(keyring);
        self
    }

    /// Sets a hook that returns the current trace context. [`Producer::send`] calls it in the
    /// caller's task, and never overwrites a header with the result.
    pub fn trace(
        mut self,
        hook: impl Fn() -> Option<TraceContext> + Send + Sync + 'static,
    ) -> Self {
        self.settings.trace = Some(Box::new(hook));
        self
    }

    /// Starts the producer on the current runtime.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a setting that is out of range, or outside a Tokio runtime.
    pub fn build(self) -> Result<Producer, Error> {
        let settings = self.settings;
        for (name, value, max) in [
            ("batch_messages", settings.batch_messages, BATCH_MESSAGES_MAX),
            ("batch_bytes", settings.batch_bytes, BYTES_MAX),
            ("buffer_bytes", settings.buffer_bytes, BYTES_MAX),
            ("max_in_flight", settings.max_in_flight, LANES_MAX),
        ] {
            require((1..=max).contains(&value), format_args!("{name} must be 1 to {max}"))?;
        }
        require(
            settings.delivery_timeout <= DELIVERY_TIMEOUT_MAX,
            format_args!("delivery_timeout must be at most {DELIVERY_TIMEOUT_MAX:?}"),
        )?;
        require(
            settings.linger < settings.delivery_timeout,
            format_args!("linger must be shorter than delivery_timeout"),
        )?;
        Producer::start(&self.transport, settings)
    }
}

impl fmt::Debug for ProducerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProducerBuilder").finish_non_exhaustive()
    }
}
