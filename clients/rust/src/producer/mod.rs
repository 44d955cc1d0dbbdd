//! The batching producer: admission to its buffer, the choice of a lane, flush and close.

mod batch;
mod builder;
mod lane;
mod router;
mod routes;
mod writer;

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use self::batch::{Entry, Failures, Outcome};
pub use self::builder::ProducerBuilder;
use self::builder::Settings;
use self::lane::LaneHandle;
use self::router::Router;
use self::writer::WriterLane;
use crate::error::{Error, PublishError};
use crate::message::{Message, Receipt};
use crate::transport::{self, Transport};

/// The approximate memory of a queued message beyond its encoded size.
const ENTRY_BYTES: usize = 512;

/// Publishes messages in batches. Share it between tasks with an `Arc`.
///
/// It retries a message under the same id, and keeps the messages of a topic and key in the order
/// of the [`send`](Self::send) calls. A dropped producer sends its queued messages for as long as
/// the runtime lives; [`close`](Self::close) waits for them.
pub struct Producer {
    settings: Arc<Settings>,
    id_prefix: String,
    sequence: AtomicU64,
    hasher: RandomState,
    /// Held from the wait for space until the message is queued, so that calls keep their order.
    admission: tokio::sync::Mutex<()>,
    /// One permit per free byte of the buffer.
    space: Arc<Semaphore>,
    lanes: Mutex<Lanes>,
    failure: Failures,
    close_timeout: Duration,
}

/// The future of a queued message's outcome. Dropping it does not stop the message.
#[derive(Debug)]
pub struct PendingReceipt {
    id: String,
    outcome: oneshot::Receiver<Outcome>,
}

struct Lanes {
    handles: Vec<LaneHandle>,
    /// The lane that takes messages without a key, until it has got a batch of them.
    sticky: usize,
    sticky_messages: usize,
    sticky_bytes: usize,
}

impl Producer {
    fn start(transport: &Arc<Transport>, settings: Settings) -> Result<Self, Error> {
        let runtime = transport::runtime()?;
        let settings = Arc::new(settings);
        let failure = Failures::default();
        let id_prefix = transport::random_id()?;
        let router = Arc::new(Router::new(transport.clone()));
        let lane_ids = Arc::new(AtomicU64::new(0));
        let spawn = |_| {
            let writer = WriterLane::new(id_prefix.clone(), lane_ids.clone());
            LaneHandle::spawn(&runtime, transport, &router, writer, &settings, &failure)
        };
        let handles = (0..settings.max_in_flight).map(spawn).collect();
        Ok(Self {
            id_prefix,
            sequence: AtomicU64::new(0),
            hasher: RandomState::new(),
            admission: tokio::sync::Mutex::new(()),
            space: Arc::new(Semaphore::new(settings.buffer_bytes)),
            lanes: Mutex::new(Lanes { handles, sticky: 0, sticky_messages: 0, sticky_bytes: 0 }),
            failure,
            close_timeout: transport.close_timeout,
            settings,
        })
    }

    /// Queues a message, and waits while the buffer is full. If the call is cancelled, the message
    /// is not queued.
    ///
    /// # Errors
    ///
    /// [`PublishError::NotStored`] if the message is invalid or the producer is closed.
    pub async fn send(&self, mut message: Message) -> Result<PendingReceipt, PublishError> {
        let is_resend =
            message.id.strip_prefix(&self.id_prefix).is_some_and(|rest| rest.starts_with('-'));
        if message.id.is_empty() {
            let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
            message.id = format!("{}-{sequence:x}", self.id_prefix);
        }
        let id = message.id.clone();
        match self.enqueue(message, is_resend).await {
            Ok(outcome) => Ok(PendingReceipt { id, outcome }),
            Err(cause) => Err(PublishError::NotStored { id, cause }),
        }
    }

    /// Sends a message, and waits for its outcome. If the call is cancelled after the message was
    /// queued, the producer still sends it.
    pub async fn publish(&self, message: Message) -> Result<Receipt, PublishError> {
        self.send(message).await?.await
    }

    /// Sends the queued messages at once, and waits for their outcomes.
    ///
    /// # Errors
    ///
    /// The first failure of a queued message since the previous flush. Its id is empty if the
    /// producer's runtime has shut down.
    pub async fn flush(&self) -> Result<(), PublishError> {
        let waits: Vec<_> = self.lanes().handles.iter().map(LaneHandle::flush).collect();
        for wait in waits {
            wait.await
                .map_err(|cause| PublishError::OutcomeUnknown { id: String::new(), cause })?;
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Rejects further messages, and flushes for at most the client's close timeout. The messages
    /// that are left then fail with [`Error::Closed`].
    ///
    /// # Errors
    ///
    /// That of [`flush`](Self::flush). After the timeout, its cause is [`Error::Close`].
    pub async fn close(&self) -> Result<(), PublishError> {
        self.space.close();
        self.lanes().handles.iter_mut().for_each(LaneHandle::close);
        if let Ok(flushed) = tokio::time::timeout(self.close_timeout, self.flush()).await {
            return flushed;
        }
        self.lanes().handles.iter().for_each(LaneHandle::abort);
        self.flush().await
    }

    async fn enqueue(
        &self,
        mut message: Message,
        is_resend: bool,
    ) -> Result<oneshot::Receiver<Outcome>, Error> {
        if let Some(context) = self.settings.trace.as_ref().and_then(|hook| hook()) {
            message = message.trace_context(context);
        }
        message.validate()?;
        if let Some(keyring) = &self.settings.keyring {
            message.encrypt(keyring)?;
        }
        let _turn = self.admission.lock().await;
        let permit = self.reserve(message.size()).await?;
        let (entry, outcome) = Entry::new(message, is_resend, permit);
        let mut lanes = self.lanes();
        let index = match entry.message.key.as_str() {
            "" => lanes.choose_sticky(entry.size, &self.settings),
            key => (self.hasher.hash_one(key) % lanes.handles.len() as u64) as usize,
        };
        lanes.handles[index].push(entry)?;
        Ok(outcome)
    }

    /// Waits for space. A message that is larger than the buffer waits for all of it.
    async fn reserve(&self, size: usize) -> Result<OwnedSemaphorePermit, Error> {
        let bytes = (size + ENTRY_BYTES).min(self.settings.buffer_bytes);
        if self.space.available_permits() < bytes {
            self.lanes().handles.iter().for_each(LaneHandle::end_linger);
        }
        self.space.clone().acquire_many_owned(bytes as u32).await.map_err(|_| Error::Closed)
    }

    fn lanes(&self) -> MutexGuard<'_, Lanes> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lanes {
    fn choose_sticky(&mut self, size: usize, settings: &Settings) -> usize {
        if self.sticky_messages >= settings.batch_messages
            || self.sticky_bytes + size > settings.batch_bytes
        {
            let idlest = (0..self.handles.len()).min_by_key(|&index| self.handles[index].backlog());
            self.sticky = idlest.unwrap_or(0);
            self.sticky_messages = 0;
            self.sticky_bytes = 0;
        }
        self.sticky_messages += 1;
        self.sticky_bytes += size;
        self.sticky
    }
}

impl PendingReceipt {
    /// Returns the id of the message.
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl Future for PendingReceipt {
    type Output = Result<Receipt, PublishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(context).map(|outcome| {
            outcome.unwrap_or_else(|_| {
                Err(PublishError::OutcomeUnknown { id: self.id.clone(), cause: Error::Closed })
            })
        })
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("id_prefix", &self.id_prefix).finish_non_exhaustive()
    }
}
