//! Compiles a JSON Schema and validates messages with it.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jsonschema::error::ValidationErrorKind;
use jsonschema::{Draft, Registry, Retrieve, Uri, ValidationError, Validator};
use serde_json::Value;

use super::document::Item;
use super::graph::Graph;
use super::meter::{Meter, Metered};
use super::{compatibility, pattern};
use crate::error::{SchemaError, Violation};
use crate::limits::TOTAL_BYTES_MAX;
use crate::output::Output;
use crate::reference::Reference;
use crate::schema_text;
use crate::wire::utf8;

/// The URI of a schema that has no `$id`.
const BASE_URI: &str = "schema:///";
/// The least that loading a reference counts towards the total size, which bounds the loads.
const LOAD_BYTES_MIN: usize = 8 << 10;

pub(crate) struct JsonSchema {
    validator: Validator<Metered>,
    graph: Graph,
}

impl JsonSchema {
    /// Returns the schema and its canonical text.
    pub(crate) fn parse(
        text: &str,
        references: &[Reference],
    ) -> Result<(Self, String), SchemaError> {
        let canonical = schema_text::canonical(schema_text::parse(text)?);
        let root = load(text)?;
        let draft = Draft::Draft7.detect(&root);
        let retriever: Arc<dyn Retrieve> = Arc::new(References {
            references: references.to_vec(),
            loaded_bytes: AtomicUsize::new(0),
        });
        let registry = Registry::new()
            .retriever(retriever)
            .draft(draft)
            .add(BASE_URI, draft.create_resource_ref(&root))
            .and_then(|builder| builder.prepare())
            .map_err(|error| match error {
                referencing::Error::Unretrievable { uri, source } => {
                    let name = uri.trim_start_matches(BASE_URI);
                    SchemaError::new(format_args!(
                        "cannot resolve a $ref, because {source}: {name}"
                    ))
                }
                other => SchemaError::new(other),
            })?;
        let base = jsonschema::uri::from_str(BASE_URI).map_err(SchemaError::new)?;
        let graph = Graph::build(&root, registry.resolver(base), draft)?;
        let options = jsonschema::options_for::<Metered>();
        let options = if graph.costs.has_look_ahead {
            options.with_pattern_options(pattern::look_ahead_options())
        } else {
            options.with_pattern_options(pattern::options())
        };
        // Formats and content types are annotations, as they are for the serializers.
        let validator = options
            .offline()
            .with_registry(&registry)
            .with_base_uri(BASE_URI)
            .with_draft(draft)
            .should_validate_formats(false)
            .without_content_media_type_support("application/json")
            .without_content_encoding_support("base64")
            .build(&root)
            .map_err(|error| match error.instance_path().as_str() {
                "" => SchemaError::new(&error),
                path => SchemaError::new(format_args!("at {path}: {error}")),
            })?;
        Ok((Self { validator, graph }, canonical))
    }

    pub(crate) fn validate(&self, body: &[u8]) -> Result<(), Violation> {
        let document = Item::parse(utf8(body)?)?;
        let meter = || Meter::new(body.len(), self.graph.costs);
        match meter().run(&document, |root| self.validator.is_valid(root)) {
            Some(true) => Ok(()),
            Some(false) => Err(meter()
                .run(&document, |root| {
                    self.validator.validate(root).err().map(|error| explain(&error, &document))
                })
                .flatten()
                .unwrap_or_else(|| Violation::new("the message does not match the schema"))),
            None => Err(Violation::new("the message takes too many steps to validate")),
        }
    }

    /// Writes a valid message without the white space between its tokens.
    pub(crate) fn decode(&self, body: &[u8], output: &mut Output) -> Result<(), Violation> {
        self.validate(body)?;
        let mut quoted = false;
        let mut escaped = false;
        let is_space = |character: char| {
            quoted ^= character == '"' && !escaped;
            escaped = character == '\\' && !escaped;
            !quoted && character.is_ascii_whitespace()
        };
        utf8(body)?.split(is_space).for_each(|part| output.raw(part));
        Ok(())
    }

    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<Violation> {
        compatibility::check(&self.graph, &writer.graph).err().into_iter().collect()
    }
}

/// The only source of documents for `$ref`. It never reads a URL or a file.
struct References {
    references: Vec<Reference>,
    /// A relative name can be loaded under many URIs.
    loaded_bytes: AtomicUsize,
}

impl Retrieve for References {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        // The URI is a reference's name, resolved against the `$id` of the schema that uses it.
        let matches = |reference: &&Reference| {
            let name = reference.name.trim_start_matches(['.', '/']).trim_end_matches('#');
            let directory = uri.as_str().strip_suffix(name);
            directory.is_some_and(|directory| directory.is_empty() || directory.ends_with('/'))
        };
        let reference = self.references.iter().filter(matches).max_by_key(|r| r.name.len());
        let reference = reference.ok_or("it is not one of the schema's references")?;
        let size = reference.text.len().max(LOAD_BYTES_MIN);
        if self.loaded_bytes.fetch_add(size, Ordering::Relaxed) > TOTAL_BYTES_MAX {
            return Err("the references are used under too many URIs".into());
        }
        Ok(load(&reference.text)?)
    }
}

/// Parses one document. As in Confluent's registry, an unknown `$schema` is ignored.
fn load(text: &str) -> Result<Value, SchemaError> {
    let mut schema = schema_text::parse(text)?;
    if Draft::Draft7.detect(&schema) == Draft::Unknown
        && let Some(keywords) = schema.as_object_mut()
    {
        keywords.remove("$schema");
    }
    Ok(schema)
}

fn explain(mut error: &ValidationError<'_>, document: &Item<'_>) -> Violation {
    // If one alternative matched further into the message than the others, its error says more.
    while let ValidationErrorKind::AnyOf { context }
    | ValidationErrorKind::OneOfNotValid { context } = error.kind()
    {
        let level = depth(error);
        let mut deeper =
            context.iter().flat_map(|errors| errors.first()).filter(|e| depth(e) > level);
        match (deeper.next(), deeper.next()) {
            (Some(only), None) => error = only,
            _ => break,
        }
    }
    let mut violation = match (error.kind(), property(error)) {
        (ValidationErrorKind::Required { .. }, Some(name)) => {
            Violation::new("the required property is missing").in_field(name)
        }
        (_, Some(name)) => Violation::new("the schema does not allow this property").in_field(name),
        (_, None) => Violation::new(error.masked_with("the value")),
    };
    // A JSON pointer does not tell an index from a name, but the document does.
    let mut steps = Vec::new();
    let mut item = Some(document);
    for token in error.instance_path().as_str().split('/').skip(1) {
        let name = token.replace("~1", "/").replace("~0", "~");
        if let (Some(Item::Array(items)), Ok(index)) = (item, name.parse::<usize>()) {
            item = items.get(index);
            steps.push(format!("[{index}]"));
        } else {
            item = item.and_then(|item| item.member(&name));
            steps.push(name);
        }
    }
    for step in steps.iter().rev() {
        violation = violation.in_field(step);
    }
    violation
}

/// Returns the property that an error of an object is about.
fn property<'e>(error: &'e ValidationError<'_>) -> Option<&'e str> {
    match error.kind() {
        ValidationErrorKind::Required { property } => property.as_str(),
        ValidationErrorKind::AdditionalProperties { unexpected }
        | ValidationErrorKind::UnevaluatedProperties { unexpected } => {
            unexpected.first().map(String::as_str)
        }
        _ => None,
    }
}

fn depth(error: &ValidationError<'_>) -> usize {
    error.instance_path().as_str().matches('/').count() + usize::from(property(error).is_some())
}
