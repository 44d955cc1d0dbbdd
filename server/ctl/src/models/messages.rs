//! Models of messages and of the results of publishing them.

use serde_json::Value;

use super::from_json::models;

models! {
    /// A stored message.
    struct Message<'a> {
        id: Option<&'a str>,
        topic: Option<&'a str>,
        partition: Option<u64>,
        offset: Option<u64>,
        timestamp: Option<&'a str>,
        headers: Option<&'a Value>,
        /// `Some(None)` is a null payload.
        payload: Option<Option<&'a str>>,
        payload_base64: Option<&'a str>,
        decoded: Option<&'a Value>,
        decode_error: Option<&'a str>,
        ack_token: Option<&'a str>,
    }

    /// Only the id of a message, which is cheaper to read than a [`Message`].
    struct MessageId<'a> {
        id: Option<&'a str>,
    }

    /// The offsets of a page of messages. [`take_messages`] returns the messages.
    struct PagePosition {
        partition_id: Option<u64>,
        next_offset: Option<u64>,
        start_offset: Option<u64>,
        end_offset: Option<u64>,
    }

    /// The result of a publish.
    struct Published<'a> {
        status: Option<&'a str>,
        id: Option<&'a str>,
        partition: Option<u64>,
        offset: Option<u64>,
        duplicate: bool,
    }

    /// The result of an atomic batch.
    struct Appended {
        first_offset: Option<u64>,
        duplicate: bool,
    }

    /// The result of a redrive of dead letters.
    struct Redriven {
        redriven: u64,
        left: u64,
        outdated: u64,
        unverified: u64,
        missing_topics: Vec<String>,
        not_found: Option<Vec<u64>>,
    }

    /// The headers that say where a dead letter came from, and why.
    struct DeadLetterHeaders<'a> {
        topic as "Sprawl-Dead-Topic": Option<&'a str>,
        id as "Sprawl-Dead-Id": Option<&'a str>,
        subscription as "Sprawl-Dead-Subscription": Option<&'a str>,
        reason as "Sprawl-Dead-Reason": Option<&'a str>,
        attempts as "Sprawl-Dead-Attempts": Option<&'a str>,
        error as "Sprawl-Dead-Error": Option<&'a str>,
    }
}

impl<'a> Message<'a> {
    pub(crate) fn dead_letter_headers(&self) -> DeadLetterHeaders<'a> {
        self.headers.map(DeadLetterHeaders::read).unwrap_or_default()
    }
}

/// Moves the messages out of the response to a fetch or a pull, without copying their payloads.
pub(crate) fn take_messages(page: &mut Value) -> anyhow::Result<Vec<Value>> {
    let Some(Value::Array(messages)) = page.get_mut("messages").map(Value::take) else {
        anyhow::bail!("the node's response has no messages");
    };
    Ok(messages)
}

/// Moves the token out of a delivered message, for a request that settles it.
pub(crate) fn take_ack_token(message: &mut Value) -> Value {
    message["ack_token"].take()
}
