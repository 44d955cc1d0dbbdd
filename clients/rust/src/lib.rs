//! The Rust client for Sprawl: a batching [`Producer`], a [`Consumer`] for subscriptions and
//! groups, topic administration, and end-to-end encryption with a [`Keyring`].
//!
//! Everything starts at a [`Client`], and runs on a Tokio runtime with timers and I/O enabled.

mod client;
mod codec;
mod compression;
mod consumer;
mod error;
mod keyring;
mod log;
mod message;
mod node_ids;
mod producer;
mod subscriptions;
mod tls;
mod token;
mod topics;
mod transport;

pub use client::{Client, ClientBuilder};
pub use compression::Compression;
pub use consumer::{Consumer, ConsumerBuilder, Delivery, Start};
pub use error::{ApiError, BoxError, CloseError, ConnectionError, Error, PublishError};
pub use keyring::{DecryptionError, Keyring};
pub use message::{Header, Message, Receipt, ReceivedMessage, TraceContext};
pub use producer::{PendingReceipt, Producer, ProducerBuilder};
pub use subscriptions::{Seek, SubscriptionSettings};
pub use topics::{Partition, Topic, TopicConfig, TopicSettings, TopicSummary};
