//! The client-side interface of a system under test, so that the same load runs on each.

use std::time::{Duration, Instant};

use super::load::Load;

/// A reader's maximum wait for a message.
pub(crate) const RECEIVE_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of messages in one pull.
pub(crate) const PULL_MESSAGES: usize = 1_000;

/// A system of one or more servers with a few topics.
pub(crate) trait System: Clone + Send + Sync + 'static {
    /// A publisher connection.
    type Writer: Writer;
    /// A subscriber connection.
    type Subscriber: Subscriber;

    /// Connects publisher `number`. Publishers go round-robin over the servers, unless the
    /// protocol requires the leader.
    fn writer(
        &self,
        load: Load,
        number: usize,
    ) -> impl Future<Output = anyhow::Result<Self::Writer>> + Send;

    /// Subscribes to a topic from its start. If any server will do, it uses the one after that of
    /// the topic's first publisher.
    fn subscriber(
        &self,
        topic: usize,
    ) -> impl Future<Output = anyhow::Result<Self::Subscriber>> + Send;
}

/// A system whose consumers acknowledge each message.
pub(crate) trait Queues: System {
    /// A connection that consumes a backlog.
    type Reader: Reader;

    /// Like [`System::subscriber`], for a backlog.
    fn reader(&self, topic: usize) -> impl Future<Output = anyhow::Result<Self::Reader>> + Send;
}

/// A connection that publishes one request at a time.
pub(crate) trait Writer: Send + 'static {
    /// Encodes the next request in advance, so that encoding does not count as latency.
    fn prepare(&mut self);

    /// Sends the prepared request, and waits until all its messages are acknowledged.
    fn exchange(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// A connection that waits for messages, and identifies them.
pub(crate) trait Subscriber: Send + 'static {
    /// Waits up to [`RECEIVE_WAIT`] for messages. The result is empty on timeout.
    ///
    /// If the system needs acknowledgements, this sends them without waiting for a response, which
    /// would add to the latency of the next message.
    fn receive(&mut self) -> impl Future<Output = anyhow::Result<Received>> + Send;
}

/// A connection that consumes a backlog, and only counts the messages, which takes less CPU.
pub(crate) trait Reader: Send + 'static {
    /// Waits up to [`RECEIVE_WAIT`] for messages, and returns their number.
    fn receive_count(&mut self) -> impl Future<Output = anyhow::Result<usize>> + Send;

    /// Requests the server's count of the messages that are not yet acknowledged.
    fn backlog(&mut self) -> impl Future<Output = anyhow::Result<u64>> + Send;

    /// Acknowledges the messages received last.
    fn acknowledge(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// A batch of received messages.
pub(crate) struct Received {
    pub(crate) at: Instant,
    /// Message IDs, each of the form `writer-request-position`.
    pub(crate) ids: Vec<String>,
}
