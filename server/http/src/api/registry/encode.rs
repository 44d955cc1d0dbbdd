//! POST /registry/schemas/ids/{id}/encode: serializes JSON for clients that have no serializer.

use axum::extract::{Request, State};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sprawl_server_service::schemas::RegistryError;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use super::response::{Reply, reply};
use crate::api::codec::query::PathParam;
use crate::api::codec::{body, decode};
use crate::api::messages::submission::json_payload;
use crate::problem::{Kind, Problem};

/// The maximum size of the JSON. Encoding takes several times as much memory.
const JSON_BYTES_MAX: usize = 1 << 20;

/// A value to encode.
#[derive(Deserialize, ToSchema)]
struct RegistryEncodeRequest<'a> {
    /// The value. As in a publish, a string stands for its content, which must be JSON text.
    #[serde(borrow)]
    #[schema(value_type = serde_json::Value)]
    payload: &'a RawValue,
}

/// An encoded value.
#[derive(Serialize, ToSchema)]
struct RegistryEncoded {
    /// The payload in wire format, ready to publish.
    payload_base64: String,
}

/// Encodes JSON with a schema.
#[utoipa::path(
    post, path = "/registry/schemas/ids/{id}/encode", tag = "registry",
    request_body = RegistryEncodeRequest,
    responses((status = 200, description = "The payload", body = RegistryEncoded))
)]
pub(in crate::api) async fn encode_payload(
    State(service): State<Service>,
    caller: Caller,
    PathParam(id): PathParam,
    request: Request,
) -> Reply {
    let buffered = body::read(&service, request).await?;
    let given: RegistryEncodeRequest<'_> =
        decode::parse_with_raw_fields(&buffered.bytes, &["payload"])?;
    let json = json_payload(&buffered.bytes, given.payload)?;
    if json.len() > JSON_BYTES_MAX {
        let detail = format!("payload: must not be larger than {JSON_BYTES_MAX} bytes");
        return Err(Problem::new(Kind::TooLarge, detail).into());
    }
    let id: u32 = id.parse().map_err(|_| RegistryError::NoSchema(id))?;
    let payload = service
        .schemas()
        .encode_payload(&caller, id, String::from_utf8_lossy(&json).into_owned())
        .await?;
    reply(&RegistryEncoded { payload_base64: STANDARD.encode(payload) })
}
