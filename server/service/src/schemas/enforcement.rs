//! The validation of incoming messages against the subject that their topic requires.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, PublishRequest};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_schemas::wire::schema_id;
use sprawl_schemas::{Format, Schema};

use super::Schemas;
use super::cache::{DecodeError, SchemaCache};
use super::error::RegistryError;
use super::guid::with_schema_id;
use super::ownership::MessagePart;
use super::requirement::required_subject;
use super::runner::Lane;
use super::store::Registry;
use super::subject::{Subject, Version};
use crate::ServiceError;

/// The number of a subject's newest versions against which JSON without a schema id is tried.
const PLAIN_VERSIONS_MAX: usize = 16;
/// The length at which the reason for a rejection is truncated, in bytes.
const REASON_BYTES_MAX: usize = 1_024;

/// The parts of a message that decide whether its topic accepts it.
pub struct Incoming<'a> {
    topic: &'a TopicName,
    payload: Option<&'a Bytes>,
    is_tombstone: bool,
    schema_header: Option<&'a [u8]>,
}

impl<'a> Incoming<'a> {
    pub(crate) fn published(request: &'a PublishRequest) -> Self {
        Self::new(&request.topic, &request.message)
    }

    pub(crate) fn new(topic: &'a TopicName, message: &'a Message) -> Self {
        Self {
            topic,
            payload: message.payload.as_ref(),
            is_tombstone: message.is_tombstone(),
            schema_header: MessagePart::Value.header(message).map(|value| &value[..]),
        }
    }

    /// Returns the messages of an atomic batch, with their positions.
    pub fn batch(
        topic: &'a TopicName,
        messages: &'a [Message],
    ) -> impl Iterator<Item = (usize, Self)> {
        messages.iter().map(move |message| Self::new(topic, message)).enumerate()
    }

    /// Returns the payload, unless the message is a tombstone.
    fn checked_payload(&self, view: &View) -> Option<&'a Bytes> {
        let is_compacted = || view.topics.get(self.topic).is_some_and(|one| one.config.compaction);
        self.payload.filter(|_| !(self.is_tombstone && is_compacted()))
    }
}

/// A payload that must be valid under a subject.
pub struct SchemaCheck {
    /// The position of the message in its request.
    place: usize,
    subject: Arc<str>,
    payload: Bytes,
    schema_header: Option<Vec<u8>>,
}

impl SchemaCheck {
    /// Returns the payload, in wire format if a header names its schema.
    fn resolve(&self, view: &View) -> Result<Bytes, Rejection> {
        let Some(header) = &self.schema_header else { return Ok(self.payload.clone()) };
        with_schema_id(view, header, &self.payload).map_err(|error| Rejection {
            may_be_stale: matches!(error, DecodeError::UnknownId(_)),
            error: ServiceError::invalid("headers", &error),
        })
    }
}

/// The reason why a payload was not accepted.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) error: ServiceError,
    /// Whether a version that this node does not know yet could accept the payload.
    pub(super) may_be_stale: bool,
}

impl Schemas<'_> {
    /// Returns the checks that messages need. Without any, it costs one lookup per run of messages
    /// to the same topic.
    pub fn schema_checks<'a>(
        self,
        messages: impl IntoIterator<Item = (usize, Incoming<'a>)>,
    ) -> Vec<SchemaCheck> {
        let view = self.service.view();
        let mut checks = Vec::new();
        let mut topic = None;
        let mut required = None::<Arc<str>>;
        for (place, message) in messages {
            if topic.replace(message.topic) != Some(message.topic) {
                required = required_subject(&view, message.topic).map(Arc::from);
            }
            if let Some(subject) = &required
                && let Some(payload) = message.checked_payload(&view)
            {
                let subject = subject.clone();
                let payload = payload.clone();
                let schema_header = message.schema_header.map(<[u8]>::to_vec);
                checks.push(SchemaCheck { place, subject, payload, schema_header });
            }
        }
        checks
    }

    /// Returns the position and the error of each message that is not accepted, in order. Completes
    /// at once if there is no check.
    pub async fn run_schema_checks(self, checks: Vec<SchemaCheck>) -> Vec<(usize, ServiceError)> {
        if checks.is_empty() {
            return Vec::new();
        }
        // Boxed, so that the futures of all publishes stay small.
        Box::pin(self.validate_all(checks.into())).await
    }

    async fn validate_all(self, checks: Arc<[SchemaCheck]>) -> Vec<(usize, ServiceError)> {
        let mut rejections = self.validate_once(&checks).await;
        if rejections.iter().any(|(_, rejection)| rejection.may_be_stale) {
            let outcome = self.catch_up_registry().await;
            let stale = rejections.iter_mut().filter(|(_, rejection)| rejection.may_be_stale);
            match outcome {
                Ok(()) => rejections = self.validate_once(&checks).await,
                Err(error) => stale.for_each(|(_, rejection)| rejection.error = error.clone()),
            }
        }
        let errors: Vec<_> =
            rejections.into_iter().map(|(place, one)| (place, one.error)).collect();
        let invalid = errors.iter().filter(|(_, one)| matches!(one, ServiceError::Invalid(_)));
        let state = self.state;
        state.accepted.fetch_add((checks.len() - errors.len()) as u64, Ordering::Relaxed);
        state.rejected.fetch_add(invalid.count() as u64, Ordering::Relaxed);
        errors
    }

    async fn validate_once(self, checks: &Arc<[SchemaCheck]>) -> Vec<(usize, Rejection)> {
        let shared = checks.clone();
        let validated = self.with_registry(Lane::Validation, move |registry, cache| {
            let mut validator = Validator::new(registry, cache);
            let rejected = shared.iter().filter_map(|check| {
                let payload = check.resolve(registry.0);
                let outcome = payload.and_then(|one| validator.validate(&check.subject, &one));
                Some((check.place, outcome.err()?))
            });
            rejected.collect::<Vec<_>>()
        });
        validated.await.unwrap_or_else(|error| {
            let failure = || Rejection { error: error.clone(), may_be_stale: false };
            checks.iter().map(|check| (check.place, failure())).collect()
        })
    }
}

/// Validates the payloads of one request, and reads each of their subjects only once.
pub(super) struct Validator<'a> {
    registry: Registry<'a>,
    cache: &'a SchemaCache,
    subjects: BTreeMap<&'a str, Accepted>,
    /// The schema that was used last, which the next payload is likely to have too.
    last: Option<(u32, Arc<Schema>)>,
}

/// The versions of a subject that accept messages.
struct Accepted {
    subject: Subject,
    /// The versions that accept JSON without a schema id, newest first.
    plain: Vec<Version>,
}

impl<'a> Validator<'a> {
    pub(super) fn new(registry: Registry<'a>, cache: &'a SchemaCache) -> Self {
        Self { registry, cache, subjects: BTreeMap::new(), last: None }
    }

    pub(super) fn validate(&mut self, name: &'a str, payload: &[u8]) -> Result<(), Rejection> {
        if !self.subjects.contains_key(name) {
            self.subjects.insert(name, self.accepted(name)?);
        }
        let Accepted { subject, plain } = &self.subjects[name];
        let header = schema_id(payload);
        let with_id = header.and_then(|(id, _)| subject.live().rfind(|version| version.id == id));
        let (versions, body) = match header {
            Some((_, body)) => (with_id.as_slice(), body),
            None => (plain.as_slice(), payload),
        };
        let mut newest = None;
        for Version { number, id, .. } in versions {
            let schema = match &mut self.last {
                Some((last, schema)) if last == id => schema,
                last => &mut last.insert((*id, self.cache.get(self.registry, *id)?)).1,
            };
            let Err(violation) = schema.validate(body) else { return Ok(()) };
            newest.get_or_insert_with(|| {
                format!("invalid under version {number} of subject '{name}': {violation}")
            });
        }
        let (reason, may_be_stale) = match (newest, header) {
            (Some(reason), header) => (reason, header.is_none()),
            (None, Some((id, _))) => (format!("no version of subject '{name}' has id {id}"), true),
            (None, None) if subject.live().next().is_none() => {
                (format!("the topic requires subject '{name}', which has no version"), true)
            }
            (None, None) => {
                (format!("must start with a zero byte and a schema id of subject '{name}'"), false)
            }
        };
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        Err(Rejection { error: ServiceError::invalid("payload", reason), may_be_stale })
    }

    fn accepted(&self, name: &str) -> Result<Accepted, RegistryError> {
        let subject = self.registry.subject(&name.parse()?)?;
        let mut plain = Vec::new();
        for version in subject.live().rev().take(PLAIN_VERSIONS_MAX) {
            if self.registry.schema(version.id)?.schema_type == Format::Json {
                plain.push(version);
            }
        }
        Ok(Accepted { subject, plain })
    }
}

/// Reports a subject or schema that the registry lists, but cannot read.
impl From<RegistryError> for Rejection {
    fn from(error: RegistryError) -> Self {
        Self { error: ServiceError::Corrupt(error.to_string()), may_be_stale: false }
    }
}
