//! Schema GUIDs, and the headers in which Confluent's serializers can send them.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use sprawl_core::cluster::metadata::View;
use sprawl_schemas::wire::schema_id;

use super::cache::DecodeError;
use super::error::RegistryError;
use super::store::Registry;

/// The header that names the schema of a payload, in place of the prefix of the wire format.
pub(super) const VALUE_SCHEMA_HEADER: &str = "__value_schema_id";
/// The header that names the schema of a key.
pub(super) const KEY_SCHEMA_HEADER: &str = "__key_schema_id";

/// The digest of a schema, written like a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guid(pub(super) u128);

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", self.0);
        f.write_str(&[0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-"))
    }
}

impl FromStr for Guid {
    type Err = RegistryError;

    fn from_str(text: &str) -> Result<Self, RegistryError> {
        let digest = u128::from_str_radix(&text.replace('-', ""), 16);
        digest.map(Self).map_err(|_| RegistryError::NoSchema(text.to_owned()))
    }
}

/// Converts a key or a payload whose schema is named by `header` to the wire format. A GUID that
/// the view lacks is reported as the unknown id 0, which no schema has.
pub(super) fn with_schema_id(
    view: &View,
    header: &[u8],
    body: &[u8],
) -> Result<Bytes, DecodeError> {
    let (id, indexes) = match header.strip_prefix(&[1]).and_then(<[u8]>::split_first_chunk) {
        Some((guid, indexes)) => {
            let id = Registry(view).id_of(u128::from_be_bytes(*guid));
            let id = id.map_err(|error| DecodeError::Invalid(error.to_string()))?;
            (id.ok_or(DecodeError::UnknownId(0))?, indexes)
        }
        None => schema_id(header).ok_or_else(|| {
            DecodeError::Invalid("the schema header holds neither an id nor a GUID".to_owned())
        })?,
    };
    Ok([&[0][..], &id.to_be_bytes(), indexes, body].concat().into())
}
