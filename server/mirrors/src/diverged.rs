//! Copies the messages that a failback is about to delete to another topic (rule F16).

use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::command::{APPEND_BATCH_BYTES_MAX, AppendBatch, Command};
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request};
use sprawl_core::cluster::metadata::{CatalogChange, WriteMode};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, Source, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_server_service::overload::retry_overloaded;
use sprawl_server_service::{ServiceError, response};
use tokio::time::{Instant, sleep};

use crate::Mirrors;
use crate::failback::Diverged;

/// The maximum number of messages per fetch, and so per append.
const PAGE_MESSAGES_MAX: Limit<usize> = Limit::new(1_000, "mirror-page", &[8, 32]);
/// The time for which a read or a write is retried under back-pressure.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The pause between the attempts of a write.
const WRITE_BACKOFF: Duration = Duration::from_millis(50);

impl Mirrors {
    /// Copies diverged messages to the topic `TOPIC.diverged`, which keeps them without a limit.
    pub(crate) async fn keep_diverged(&self, range: &Diverged) -> Result<TopicName, ServiceError> {
        let name = self.service.edit_catalog(|view| {
            // The topic of an earlier failback may have been mirrored since, and be read-only now.
            let suffixes =
                std::iter::once(String::new()).chain((2..).map(|number| format!("-{number}")));
            let mut names = suffixes.map_while(|suffix| {
                TopicName::parse_any(&format!("{}.diverged{suffix}", range.topic)).ok()
            });
            let name: Option<TopicName> =
                names.find(|name| view.settings.write_mode(name) == WriteMode::Writable);
            let name =
                name.ok_or_else(|| ServiceError::invalid("diverged", "the name is too long"))?;
            let config = TopicConfig { retention: None, ..TopicConfig::default() };
            let topics =
                Vec::from_iter((!view.topics.contains_key(&name)).then(|| (name.clone(), config)));
            Ok::<_, ServiceError>((CatalogChange { updates: Vec::new(), topics }, name))
        });
        let name = name.await?;
        let mut next = range.from;
        while next < range.until {
            let topic = range.topic.clone();
            let partition = range.partition;
            let from = FetchFrom::offset(next);
            let fetch = Request::Fetch {
                topic,
                partition,
                from,
                count_max: PAGE_MESSAGES_MAX.get(),
                wait: Duration::ZERO,
            };
            let read = || async {
                response::fetched(self.service.request(fetch.clone(), Duration::ZERO).await)
            };
            let page = retry_overloaded(RETRY_TIME, read).await?;
            if page.next <= next {
                return Err(ServiceError::Unavailable(format!(
                    "cannot read offset {next} of '{}'",
                    range.topic
                )));
            }
            let mut messages = Vec::new();
            for record in &page.records {
                messages.extend(
                    record
                        .message()?
                        .map(|message| with_origin(message, range, record.header().offset)),
                );
            }
            for batch in batches(messages) {
                self.store_batch(&name, batch).await?;
            }
            next = page.next;
        }
        Ok(name)
    }

    /// Stores a batch in a topic of diverged messages. It waits out back-pressure, which the
    /// previous batch may have caused, because a repeated failback starts at the first message.
    async fn store_batch(
        &self,
        topic: &TopicName,
        messages: Vec<Message>,
    ) -> Result<(), ServiceError> {
        let batch = AppendBatch::new(Source::TASKS, messages);
        // Earlier releases store a message of this size only with a publish.
        let published = match &batch.messages[..] {
            [message] if batch.validate_new().is_err() => {
                to_published(message, &self.service.generate_id())
            }
            _ => None,
        };
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let result = if let Some(message) = published.clone() {
                let publish = PublishRequest {
                    source: Source::TASKS,
                    topic: topic.clone(),
                    message,
                    options: PublishOptions::default(),
                };
                response::published(
                    self.service.request(Request::Publish(publish), Duration::ZERO).await,
                )
                .map(drop)
            } else {
                self.command_partition(topic, 0, Command::Append(batch.clone())).await.map(drop)
            };
            let is_transient = matches!(
                result,
                Err(ServiceError::Refused(
                    Refused::Overloaded(_) | Refused::Busy { .. } | Refused::NotReady
                ))
            );
            if !is_transient || Instant::now() >= deadline {
                return result;
            }
            sleep(WRITE_BACKOFF).await;
        }
    }
}

/// Splits messages into batches that fit an append. A larger message is a batch of its own.
fn batches(messages: Vec<Message>) -> Vec<Vec<Message>> {
    let mut batches = Vec::<Vec<_>>::new();
    let mut bytes = 0;
    for message in messages {
        bytes += message.bytes();
        match batches.last_mut() {
            Some(batch) if bytes <= APPEND_BATCH_BYTES_MAX => batch.push(message),
            _ => {
                bytes = message.bytes();
                batches.push(vec![message]);
            }
        }
    }
    batches
}

/// Converts a message to the form of a publish; `None` if that would lose a part of it.
fn to_published(message: &Message, id: &str) -> Option<Message> {
    let is_text = |bytes: &Bytes| str::from_utf8(bytes).is_ok();
    let fits = message.created.is_none()
        && message.payload.is_some()
        && message.key.as_ref().is_none_or(is_text)
        && message.headers.iter().all(|(_, value)| value.as_ref().is_some_and(is_text));
    if !fits {
        return None;
    }
    Some(Message { id: Some(id.parse().ok()?), is_published: true, ..message.clone() })
}

/// Moves a message's position and id into headers. Its id may be in the destination already.
fn with_origin(mut message: Message, range: &Diverged, offset: Offset) -> Message {
    let id = message.id.take().map(|id| ("sprawl-source-id", id.as_str().to_owned()));
    let position = [
        ("sprawl-source-partition", range.partition.to_string()),
        ("sprawl-source-offset", offset.to_string()),
    ];
    let headers = position.into_iter().chain(id).map(|(name, value)| (name.to_owned(), value));
    message.headers.extend(Message::text_headers(headers));
    // Without its id, the copy can only be appended.
    Message { is_published: false, sequence: None, ..message }
}
