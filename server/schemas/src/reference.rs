//! Schemas that another schema refers to.

/// A registered schema that another schema of the same format uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The Avro type name, the URL in a `$ref`, or the file name in a Protobuf `import`.
    pub name: String,
    /// The text of the schema, as it was registered.
    pub text: String,
}
