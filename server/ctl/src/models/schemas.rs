//! Models of the schema registry.

use super::from_json::models;

models! {
    /// The result of registering a schema.
    struct SchemaId {
        id: Option<u64>,
    }

    /// One version of a subject.
    struct SchemaVersion {
        subject: Option<String>,
        version: Option<u64>,
        id: Option<u64>,
        schema_type as "schemaType": Option<String>,
        references: Vec<SchemaReference>,
        schema: Option<String>,
    }

    /// A schema that another one refers to.
    struct SchemaReference {
        name: Option<String>,
        subject: Option<String>,
        version: Option<u64>,
    }

    /// The result of a compatibility check.
    struct Compatibility {
        is_compatible: bool,
        messages: Vec<String>,
    }

    /// The settings of a subject or of the registry.
    struct RegistryConfig {
        compatibility_level as "compatibilityLevel": Option<String>,
    }
}
