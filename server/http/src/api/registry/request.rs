//! The path parameters, query parameters and bodies that the registry's routes share.

use std::collections::BTreeMap;

use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::request::Parts;
use serde::Deserialize;
use serde::de::IgnoredAny;
use sprawl_server_formats::text;
use sprawl_server_service::Service;
use sprawl_server_service::schemas::{
    Deleted, Format, Metadata, NewReference, NewSchema, RegistryError, SubjectName, TextForm,
    VersionSelector,
};
use utoipa::ToSchema;

use super::response::Failure;
use crate::api::codec::integer::JsonSigned;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{body, decode};
use crate::problem::{Kind, Problem};

/// The subject in a route's path.
pub(in crate::api) struct SubjectPath(pub(super) SubjectName);

impl<S: Send + Sync> FromRequestParts<S> for SubjectPath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        Ok(Self(PathParam::from_request_parts(parts, state).await?.0.parse()?))
    }
}

/// The subject and the version in a route's path.
pub(in crate::api) struct VersionPath(pub(super) (SubjectName, VersionSelector));

impl<S: Send + Sync> FromRequestParts<S> for VersionPath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let SubjectPath(subject) = SubjectPath::from_request_parts(parts, state).await?;
        let params = RawPathParams::from_request_parts(parts, state).await.ok();
        let version = params.as_ref().and_then(|params| params.iter().nth(1));
        Ok(Self((subject, version.map_or("", |(_, text)| text).parse()?)))
    }
}

/// The schema id in a route's path.
pub(in crate::api) struct IdPath(pub(super) u32);

impl<S: Send + Sync> FromRequestParts<S> for IdPath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let PathParam(text) = PathParam::from_request_parts(parts, state).await?;
        Ok(Self(text.parse().map_err(|_| RegistryError::NoSchema(text))?))
    }
}

/// Reads the `format` parameter. Formats other than `serialized` change nothing.
pub(super) fn text_form(query: &mut Query) -> TextForm {
    let is_serialized = query.take("format").is_some_and(|format| format == "serialized");
    if is_serialized { TextForm::Serialized } else { TextForm::Source }
}

/// Reads the `subjectPrefix` parameter, without the wildcard for Confluent's contexts.
pub(super) fn subject_prefix(query: &mut Query) -> String {
    let prefix = query.take("subjectPrefix").unwrap_or_default();
    prefix.strip_prefix(":*:").unwrap_or(&prefix).to_owned()
}

/// The parameters that select a part of a list.
pub(super) struct Listing {
    pub(super) deleted: Deleted,
    pub(super) offset: usize,
    pub(super) limit: usize,
}

impl Listing {
    pub(super) fn parse(query: &mut Query) -> Result<Self, Problem> {
        let is_only = query.boolean("deletedOnly")? | query.boolean("deleted_only")?;
        let deleted = match (is_only, query.boolean("deleted")?) {
            (true, _) => Deleted::Only,
            (false, true) => Deleted::Included,
            (false, false) => Deleted::Excluded,
        };
        let limit = usize::try_from(query.number::<i32>("limit", -1)?).unwrap_or(usize::MAX);
        let offset = usize::try_from(query.number::<i32>("offset", 0)?).unwrap_or(0);
        Ok(Self { deleted, offset, limit })
    }

    pub(super) fn page<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        items.into_iter().skip(self.offset).take(self.limit).collect()
    }
}

/// A schema to register, look up or check.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RegistrySchemaRequest {
    /// The text of the schema. Protobuf may also be a `FileDescriptorProto` in base64.
    schema: String,
    /// The language of the schema: `AVRO` (the default), `JSON` or `PROTOBUF`.
    schema_type: Option<String>,
    /// The versions to which the schema refers.
    references: Option<Vec<RegistryReferenceRequest>>,
    /// The id to give to the schema. Only in import mode.
    #[schema(value_type = Option<i32>)]
    id: Option<JsonSigned>,
    /// The number to give to the version. Outside import mode, it must be the next one.
    #[schema(value_type = Option<i32>)]
    version: Option<JsonSigned>,
    /// `tags`, `properties` and `sensitive`. Defaults to the metadata of the latest version.
    #[schema(value_type = Option<Object>)]
    metadata: Option<Metadata>,
    /// Not supported; must be empty.
    #[schema(value_type = Option<Object>)]
    rule_set: Option<Unsupported>,
}

/// A reference to a version of a subject.
#[derive(Deserialize, ToSchema)]
struct RegistryReferenceRequest {
    /// The name by which the schema refers to it: a type, a file or a URL.
    name: String,
    /// Subject name.
    subject: String,
    /// Version number, or -1 for the latest.
    #[schema(value_type = i32)]
    version: JsonSigned,
}

/// The rules of Confluent's data contracts.
type Unsupported = BTreeMap<String, Option<IgnoredAny>>;

/// Reads the schema in a request's body.
pub(super) async fn read_schema(service: &Service, request: Request) -> Result<NewSchema, Failure> {
    let buffered = body::read(service, request).await?;
    let body: RegistrySchemaRequest = decode::parse(&buffered.bytes)?;
    // Dropping a rule, such as the encryption of a field, would go unnoticed.
    if body.rule_set.iter().flat_map(BTreeMap::values).any(Option::is_some) {
        let detail = "ruleSet: the rules of data contracts are not supported".to_owned();
        return Err(Problem::new(Kind::Impossible, detail).into());
    }
    let name = body.schema_type.as_deref().unwrap_or(Format::Avro.name());
    let schema_type = Format::ALL.into_iter().find(|known| known.name() == name);
    let schema_type = schema_type.ok_or_else(|| {
        RegistryError::InvalidSchema(format!("schemaType '{name}' is not AVRO, JSON or PROTOBUF"))
    })?;
    let mut references = Vec::new();
    for RegistryReferenceRequest { name, subject, version } in body.references.unwrap_or_default() {
        let subject = subject.parse()?;
        let version = version.0.to_string().parse()?;
        references.push(NewReference { name, subject, version });
    }
    // Confluent's clients send 0 or -1 for a number that they leave to the registry.
    let positive = |given: Option<JsonSigned>| u32::try_from(given?.0).ok().filter(|n| *n > 0);
    let id = positive(body.id);
    let version = positive(body.version);
    // A comment in a .proto file ends only at LF.
    let has_lone_cr = body.schema.split("\r\n").any(|line| line.contains('\r'));
    let text = if has_lone_cr { text::with_line_feeds(&body.schema) } else { body.schema };
    let metadata = body.metadata;
    Ok(NewSchema { schema_type, text, references, id, version, metadata, normalize: false })
}
