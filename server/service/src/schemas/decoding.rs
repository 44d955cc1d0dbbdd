//! The decoding of fetched messages by their schemas.

use bytes::Bytes;
use serde_json::value::RawValue;
use sprawl_core::broker::log::Record;
use sprawl_core::cluster::metadata::View;
use sprawl_schemas::wire::schema_id;

use super::Schemas;
use super::cache::{DecodeError, SchemaCache};
use super::guid::{value_header, with_schema_id};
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

/// A payload that names a schema, in its prefix or in a header.
pub struct EncodedPayload {
    header: Option<Bytes>,
    payload: Bytes,
}

impl EncodedPayload {
    fn schema_id(&self, view: &View) -> u32 {
        let prefix = self.header.as_ref().map(|one| with_schema_id(view, one, &[]));
        let prefix = prefix.map_or_else(|| self.payload.clone(), Result::unwrap_or_default);
        schema_id(&prefix).map_or(0, |(id, _)| id)
    }

    fn into_wire_format(self, view: &View) -> Result<Bytes, DecodeError> {
        match self.header {
            Some(header) => with_schema_id(view, &header, &self.payload),
            None => Ok(self.payload),
        }
    }
}

/// Returns the payload of each record that names a schema.
pub fn encoded_payloads<'a>(
    records: impl IntoIterator<Item = &'a Record>,
) -> Vec<Option<EncodedPayload>> {
    let of = |record: &Record| {
        let Ok(Some(message)) = record.message() else { return None };
        let header = value_header(&message.headers).cloned();
        let payload = message.payload?;
        let is_encoded = header.is_some() || schema_id(&payload).is_some();
        is_encoded.then_some(EncodedPayload { header, payload })
    };
    records.into_iter().map(of).collect()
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
        let has_unknown = !ids.iter().flatten().all(is_known);
        let lag = if has_unknown { self.catch_up_registry().await.err() } else { None };
        let decoded = self.with_registry(Lane::Decoding, move |registry, cache| {
            let mut room = DECODED_BYTES_MAX;
            let mut decode = |encoded: EncodedPayload| {
                let schema_id = encoded.schema_id(registry.0);
                let json = match (&lag, encoded.into_wire_format(registry.0)) {
                    (Some(lag), _) if registry.schema_entry(schema_id).is_none() => {
                        Err(lag.to_string())
                    }
                    (_, Err(error)) => Err(error.to_string()),
                    (_, Ok(payload)) => cache
                        .check_payload(registry.0, granted.as_ref(), &payload)
                        .map_err(|error| error.to_string())
                        .and_then(|()| {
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
