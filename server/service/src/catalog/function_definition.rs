//! A custom function's entries in the metadata: its definition, and its module in chunks.

use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::{SettingKey, SettingScope, SettingUpdate, SettingValue, View};
use sprawl_core::time::WallTime;
use utoipa::ToSchema;

const DEFINITION_PREFIX: &str = "function.definition.";
/// The size of the part of a module that one setting holds. Stored data depends on it.
const CHUNK_BYTES: usize = 60 << 10;

/// The type of a parameter or a result of a custom function.
// This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum FunctionType {
    /// A 64-bit integer.
    Int,
    /// A 64-bit floating-point number.
    Float,
    /// UTF-8 text.
    Text,
    /// True or false.
    Bool,
}

/// A custom function without its module. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionDefinition {
    /// The type of each parameter.
    pub parameters: Vec<FunctionType>,
    /// The type of the result.
    pub returns: FunctionType,
    /// The name under which the module exports the function.
    pub export: String,
    /// The size of the module.
    pub bytes: usize,
    /// The SHA-256 of the module.
    pub digest: [u8; 32],
    /// The time of creation.
    pub created: WallTime,
}

impl FunctionDefinition {
    /// Reads the definition of a function.
    pub fn of(view: &View, name: &str) -> Option<Self> {
        view.settings.get(&definition_key(name)?)?.decode()
    }

    /// Returns all functions, sorted by name.
    pub fn all(view: &View) -> impl Iterator<Item = (&str, Self)> {
        let settings = view.settings.with_prefix(&SettingScope::Cluster, DEFINITION_PREFIX);
        settings.filter_map(|(name, value)| {
            Some((name.as_str().strip_prefix(DEFINITION_PREFIX)?, value.decode()?))
        })
    }

    /// Reads the module, which is in WebAssembly's binary or text format.
    pub fn module(&self, view: &View, name: &str) -> Option<Vec<u8>> {
        let mut module = Vec::with_capacity(self.bytes);
        for key in self.chunk_keys(name) {
            let SettingValue::Bytes(chunk) = &**view.settings.get(&key)? else { return None };
            module.extend_from_slice(chunk);
        }
        Some(module)
    }

    /// Returns the writes that store the function.
    pub fn to_updates(&self, name: &str, module: &[u8], level: u32) -> Vec<SettingUpdate> {
        let chunk = |bytes: &[u8]| Some(SettingValue::Bytes(bytes.to_vec().into()));
        let chunks = module.chunks(CHUNK_BYTES).map(chunk);
        let definition =
            definition_key(name).map(|key| (key, Some(SettingValue::encode(level, self))));
        self.chunk_keys(name).zip(chunks).chain(definition).collect()
    }

    /// Returns the writes that delete the function.
    pub fn to_removals(&self, name: &str) -> Vec<SettingUpdate> {
        self.chunk_keys(name).chain(definition_key(name)).map(|key| (key, None)).collect()
    }

    /// Returns whether two definitions differ only in their time of creation.
    pub fn is_same_as(&self, other: &Self) -> bool {
        *self == Self { created: self.created, ..other.clone() }
    }

    fn chunk_keys(&self, name: &str) -> impl Iterator<Item = SettingKey> {
        let numbers = 0..self.bytes.div_ceil(CHUNK_BYTES);
        numbers.filter_map(move |number| key(&format!("function.module.{number}.{name}")))
    }
}

fn definition_key(name: &str) -> Option<SettingKey> {
    key(&format!("{DEFINITION_PREFIX}{name}"))
}

fn key(setting: &str) -> Option<SettingKey> {
    Some(SettingKey { scope: SettingScope::Cluster, name: setting.parse().ok()? })
}
