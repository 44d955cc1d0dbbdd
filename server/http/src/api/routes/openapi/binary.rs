//! Adds the media type of binary batches to the operations that support it.

use sprawl_server_formats::binary_batch::MEDIA_TYPE;
use utoipa::Modify;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::{Content, ContentBuilder, OpenApi, RefOr};

/// Lists binary batches beside JSON, in the bodies of batch publish, fetch and pull.
pub(super) struct BinaryBatches;

impl Modify for BinaryBatches {
    fn modify(&self, document: &mut OpenApi) {
        for (path, item) in &mut document.paths.paths {
            let operation = match path.as_str() {
                "/publish/batch" => item.post.as_mut(),
                "/topics/{topic}/messages" | "/subscriptions/{id}/messages" => item.get.as_mut(),
                _ => None,
            };
            let Some(operation) = operation else { continue };
            if let Some(body) = &mut operation.request_body {
                body.content.insert(MEDIA_TYPE.to_owned(), content());
            }
            for status in ["200", "207"] {
                if let Some(RefOr::T(response)) = operation.responses.responses.get_mut(status) {
                    response.content.insert(MEDIA_TYPE.to_owned(), content());
                }
            }
        }
    }
}

fn content() -> Content {
    let schema = ObjectBuilder::new()
        .schema_type(Type::String)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)))
        .description(Some("A binary batch, as specified in docs/reference/binary-batches.md"));
    ContentBuilder::new().schema(Some(schema)).build()
}
