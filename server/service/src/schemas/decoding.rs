//! The decoding of fetched messages by their schemas.

use bytes::Bytes;
use serde_json::value::RawValue;
use sprawl_core::broker::log::{Message, Record};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_schemas::wire::schema_id;

use super::Schemas;
use super::cache::{DecodeError, SchemaCache};
use super::guid::with_schema_id;
use super::ownership::MessagePart;
use super::runner::Lane;
use super::store::Registry;
use crate::{Caller, ServiceError};

/// The amount of JSON after which the other messages of a response are not decoded, in bytes.
const DECODED_BYTES_MAX: usize = 32 << 20;

/// The result of decoding a payload in wire format.
#[derive(Clone)]
pub struct DecodedPayload {
    /// The schema that the message names, or 0 if its header names none that exists.
    pub schema_id: u32,
    /// The payload as JSON, or the reason why it cannot be decoded.
    pub json: Result<Box<RawValue>, String>,
}

/// A message whose payload names a schema, in its prefix or in a header.
pub struct EncodedPayload {
    topic: TopicName,
    message: Message,
}

impl EncodedPayload {
    /// Returns the message of a record of `topic`, if its payload names a schema.
    pub fn of(topic: &TopicName, record: &Record) -> Option<Self> {
        let message = record.message().ok()??;
        let is_encoded = MessagePart::Value.may_name_schema(&message);
        is_encoded.then(|| Self { topic: topic.clone(), message })
    }

    fn payload(&self) -> &[u8] {
        self.message.payload.as_deref().unwrap_or_default()
    }

    fn schema_id(&self, view: &View) -> u32 {
        let id_of = |prefix: &[u8]| schema_id(prefix).map_or(0, |(id, _)| id);
        match MessagePart::Value.header(&self.message) {
            Some(header) => with_schema_id(view, header, &[]).map_or(0, |prefix| id_of(&prefix)),
            None => id_of(self.payload()),
        }
    }

    fn wire_format(&self, view: &View, cache: &SchemaCache) -> Result<Bytes, DecodeError> {
        let found = cache.wire_format(view, &self.topic, &self.message, MessagePart::Value)?;
        Ok(found.unwrap_or_default())
    }
}

/// Returns [`EncodedPayload::of`] each record of a topic.
pub fn encoded_payloads(topic: &TopicName, records: &[Record]) -> Vec<Option<EncodedPayload>> {
    records.iter().map(|record| EncodedPayload::of(topic, record)).collect()
}

impl Schemas<'_> {
    /// Decodes the result of [`encoded_payloads`]. It never fails as a whole, because the messages
    /// may already be leased.
    pub async fn decode_payloads(
        self,
        caller: &Caller,
        payloads: Vec<Option<EncodedPayload>>,
    ) -> Vec<Option<DecodedPayload>> {
        let view = self.service.view();
        let ids: Vec<Option<u32>> =
            payloads.iter().map(|one| Some(one.as_ref()?.schema_id(&view))).collect();
        if ids.iter().all(Option::is_none) {
            return vec![None; ids.len()];
        }
        let fail = |error: ServiceError| {
            let failed = |schema_id| DecodedPayload { schema_id, json: Err(error.to_string()) };
            ids.iter().map(|id| id.map(failed)).collect::<Vec<_>>()
        };
        let granted = match self.service.access().permissions(caller) {
            Ok(granted) => granted,
            Err(error) => return fail(error),
        };
        let reader = self.cache().reader(&view, granted.as_ref());
        let is_known =
            |id: &u32| Registry(&view).schema_entry(*id).is_some() && reader.has_schema(*id);
        // A header names any schema, and needs no copy of its payload for this check.
        let is_of_other_topic = |one: &EncodedPayload| {
            MessagePart::Value.header(&one.message).is_none()
                && one.wire_format(&view, self.cache()).is_err()
        };
        let may_lag =
            !ids.iter().flatten().all(is_known) || payloads.iter().flatten().any(is_of_other_topic);
        let lag = if may_lag { self.catch_up_registry().await.err() } else { None };
        let decoded = self.with_registry(Lane::Decoding, move |registry, cache| {
            let mut room = DECODED_BYTES_MAX;
            let mut decode = |encoded: EncodedPayload| {
                let schema_id = encoded.schema_id(registry.0);
                let check = |payload: &[u8]| {
                    let checked = cache.check_payload(registry.0, granted.as_ref(), payload);
                    checked.map_err(|denial| denial.to_string())
                };
                let json = match (&lag, encoded.wire_format(registry.0, cache)) {
                    (Some(lag), _) if registry.schema_entry(schema_id).is_none() => {
                        Err(lag.to_string())
                    }
                    (_, Err(error @ DecodeError::OtherTopic(_))) => {
                        check(encoded.payload()).and(Err(error.to_string()))
                    }
                    (_, Err(error)) => Err(error.to_string()),
                    (_, Ok(payload)) => check(&payload).and_then(|()| {
                        decode_within(registry, cache, &payload, &mut room)
                            .map_err(|error| error.to_string())
                    }),
                };
                DecodedPayload { schema_id, json }
            };
            payloads.into_iter().map(|one| one.map(&mut decode)).collect::<Vec<_>>()
        });
        decoded.await.unwrap_or_else(fail)
    }
}

/// The reason why a response cannot show a payload as JSON.
#[derive(Debug, thiserror::Error)]
enum RenderError {
    #[error("the response has {limit_mib} MiB of decoded messages; read fewer at once")]
    ResponseFull { limit_mib: usize },
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

fn decode_within(
    registry: Registry<'_>,
    cache: &SchemaCache,
    payload: &[u8],
    room: &mut usize,
) -> Result<Box<RawValue>, RenderError> {
    if *room == 0 {
        return Err(RenderError::ResponseFull { limit_mib: DECODED_BYTES_MAX >> 20 });
    }
    let json = cache.to_json(registry.0, payload)?;
    *room = room.saturating_sub(json.len());
    // A JSON payload may have line breaks between its tokens, and an event must fit on one line.
    RawValue::from_string(json.replace(['\r', '\n'], " ")).map_err(RenderError::Json)
}
