//! The registry's responses and error codes.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use sprawl_server_service::schemas::{Format, Metadata, RegistryError, SchemaInfo, VersionInfo};
use utoipa::ToSchema;

use crate::api::codec::decode;
use crate::problem::{self, Kind, Problem};

/// The media type of the registry's requests and responses.
pub(super) const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// The size of the largest problem document, with every byte of its details escaped.
const PROBLEM_BYTES_MAX: usize = 64 << 10;

/// The result of a handler.
pub(super) type Reply = Result<Response, Failure>;

/// An error of the schema registry.
#[derive(Serialize, ToSchema)]
pub(super) struct RegistryErrorDocument<'a> {
    /// The HTTP status, or a code that starts with it, such as 40401 for a missing subject.
    error_code: u32,
    /// Human-readable explanation. The wording may change between versions.
    message: &'a str,
}

/// A registered schema.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RegistrySchema {
    /// The language of the schema: `JSON` or `PROTOBUF`. Omitted for Avro.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<&'static str>,
    /// The versions to which the schema refers. Omitted if there is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    references: Vec<RegistryReference>,
    /// The text of the schema.
    schema: String,
    /// The id of the schema in message headers.
    guid: String,
    /// The `tags`, `properties` and `sensitive` of the schema. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    metadata: Option<Metadata>,
}

/// A reference of a schema to a version of a subject.
#[derive(Serialize, ToSchema)]
struct RegistryReference {
    /// The name by which the schema refers to it: a type, a file or a URL.
    name: String,
    /// Subject name.
    subject: String,
    /// Version number.
    version: u32,
}

/// A version of a subject.
#[derive(Serialize, ToSchema)]
pub(super) struct RegistryVersion {
    /// Subject name.
    subject: String,
    /// Version number.
    version: u32,
    /// The id of the schema.
    id: u32,
    #[serde(flatten)]
    schema: RegistrySchema,
}

impl From<SchemaInfo> for RegistrySchema {
    fn from(SchemaInfo { schema_type, text, references, guid, metadata, .. }: SchemaInfo) -> Self {
        let references = references.into_iter().map(|one| RegistryReference {
            name: one.name,
            subject: one.subject.to_string(),
            version: one.version,
        });
        Self {
            schema_type: (schema_type != Format::Avro).then(|| schema_type.name()),
            references: references.collect(),
            schema: text,
            guid: guid.to_string(),
            metadata,
        }
    }
}

impl From<VersionInfo> for RegistryVersion {
    fn from(VersionInfo { subject, version, schema }: VersionInfo) -> Self {
        Self { subject: subject.to_string(), version, id: schema.id, schema: schema.into() }
    }
}

/// Builds a successful response.
pub(super) fn reply(value: &impl Serialize) -> Reply {
    Ok(with_media_type(crate::api::json(StatusCode::OK, value), MEDIA_TYPE))
}

/// Builds a response whose body is only the text of a schema.
pub(super) fn text_reply(schema: SchemaInfo) -> Reply {
    let is_json = schema.schema_type != Format::Protobuf;
    let media_type = if is_json { MEDIA_TYPE } else { "text/plain; charset=utf-8" };
    Ok(with_media_type(schema.text.into_response(), media_type))
}

fn with_media_type(mut response: Response, media_type: &'static str) -> Response {
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// The failure of a request. One without a code of Confluent's is sent as a problem document.
pub(in crate::api) struct Failure {
    problem: Problem,
    code: Option<u32>,
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self { problem, code: None }
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        let (kind, code) = match &error {
            RegistryError::Service(error) => return Problem::from(error.clone()).into(),
            RegistryError::NoSubject(_) => (Kind::Absent, 40401),
            RegistryError::NoVersion(..) => (Kind::Absent, 40402),
            RegistryError::NoSchema(_) | RegistryError::NotRegistered(_) => (Kind::Absent, 40403),
            RegistryError::SubjectDeleted(_) => (Kind::Absent, 40404),
            RegistryError::SubjectNotDeleted(_) => (Kind::Absent, 40405),
            RegistryError::VersionDeleted(..) => (Kind::Absent, 40406),
            RegistryError::VersionNotDeleted(..) => (Kind::Absent, 40407),
            RegistryError::NoCompatibility(_) => (Kind::Absent, 40408),
            RegistryError::NoMode(_) => (Kind::Absent, 40409),
            RegistryError::Incompatible(..) => (Kind::Conflict, 409),
            RegistryError::InvalidSchema(_) => (Kind::Impossible, 42201),
            RegistryError::InvalidVersion(_) => (Kind::Impossible, 42202),
            RegistryError::InvalidCompatibility(_) => (Kind::Impossible, 42203),
            RegistryError::InvalidMode(_) => (Kind::Impossible, 42204),
            RegistryError::NotPermitted(_) | RegistryError::Full(_) => (Kind::Impossible, 42205),
            RegistryError::Referenced { .. } => (Kind::Impossible, 42206),
            RegistryError::InvalidSubject(_) => (Kind::Impossible, 42208),
            RegistryError::TooLarge(_) => (Kind::Impossible, 42209),
        };
        Self { problem: Problem::new(kind, error.to_string()), code: Some(code) }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Some(error_code) = self.code else { return self.problem.into_response() };
        let status = StatusCode::from_u16(self.problem.document().status).expect("a valid status");
        let document = RegistryErrorDocument { error_code, message: self.problem.detail() };
        with_media_type(crate::api::json(status, &document), MEDIA_TYPE)
    }
}

/// Adds `error_code` and `message` to a problem document, so that Confluent's clients can read the
/// errors that all routes share, such as a missing credential.
pub(in crate::api) async fn add_error_fields(response: Response) -> Response {
    if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != problem::MEDIA_TYPE) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, PROBLEM_BYTES_MAX).await.unwrap_or_default();
    let extended = || {
        let mut fields: BTreeMap<String, Box<RawValue>> = decode::parse(&bytes).ok()?;
        fields.insert("error_code".to_owned(), to_raw_value(&parts.status.as_u16()).ok()?);
        fields.insert("message".to_owned(), fields.get("detail")?.clone());
        serde_json::to_vec(&fields).ok()
    };
    let Some(extended) = extended() else { return Response::from_parts(parts, Body::from(bytes)) };
    parts.headers.remove(CONTENT_LENGTH);
    Response::from_parts(parts, Body::from(extended))
}
