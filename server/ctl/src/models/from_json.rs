//! Reads models from parsed JSON, field by field.
//!
//! A derived `Deserialize` rejects the whole response if one field has an unexpected type. Here
//! only that field is lost, so a command can still report a change that the node has already made.

use std::collections::BTreeMap;

use serde_json::Value;

/// A model, or the type of one of its fields.
pub(crate) trait FromJson<'a>: Sized {
    /// Returns `None` if the JSON has another type.
    fn from_json(json: &'a Value) -> Option<Self>;
}

/// Declares structs, each with a function `read` that fills it from a JSON object.
///
/// A field has the same name in JSON, unless it is declared like `kind as "type": String`. A struct
/// that borrows from the JSON must call its lifetime `'a`.
macro_rules! models {
    (@key $field:ident) => { stringify!($field) };
    (@key $field:ident $key:literal) => { $key };
    ($(
        $(#[$doc:meta])*
        struct $name:ident $(<$lifetime:lifetime>)? {
            $($(#[$field_doc:meta])* $field:ident $(as $key:literal)? : $field_type:ty,)*
        }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default)]
        pub(crate) struct $name $(<$lifetime>)? {
            $($(#[$field_doc])* pub(crate) $field: $field_type,)*
        }

        impl $(<$lifetime>)? $name $(<$lifetime>)? {
            pub(crate) fn read(json: & $($lifetime)? serde_json::Value) -> Self {
                Self {
                    $($field: $crate::models::from_json::field(
                        json,
                        models!(@key $field $($key)?),
                    ),)*
                }
            }
        }

        impl<'a> $crate::models::FromJson<'a> for $name $(<$lifetime>)? {
            fn from_json(json: &'a serde_json::Value) -> Option<Self> {
                json.is_object().then(|| Self::read(json))
            }
        }
    )*};
}
pub(super) use models;

/// Reads a field of an object. Returns the default if it is missing or has another type.
pub(super) fn field<'a, T: FromJson<'a> + Default>(object: &'a Value, key: &str) -> T {
    object.get(key).and_then(T::from_json).unwrap_or_default()
}

impl<'a> FromJson<'a> for bool {
    fn from_json(json: &'a Value) -> Option<Self> {
        json.as_bool()
    }
}

impl<'a> FromJson<'a> for u64 {
    fn from_json(json: &'a Value) -> Option<Self> {
        json.as_u64()
    }
}

impl<'a> FromJson<'a> for i64 {
    fn from_json(json: &'a Value) -> Option<Self> {
        json.as_i64()
    }
}

impl<'a> FromJson<'a> for f64 {
    fn from_json(json: &'a Value) -> Option<Self> {
        json.as_f64()
    }
}

impl<'a> FromJson<'a> for &'a str {
    fn from_json(json: &'a Value) -> Option<Self> {
        json.as_str()
    }
}

impl<'a> FromJson<'a> for String {
    fn from_json(json: &'a Value) -> Option<Self> {
        json.as_str().map(str::to_owned)
    }
}

impl<'a> FromJson<'a> for &'a Value {
    fn from_json(json: &'a Value) -> Option<Self> {
        Some(json)
    }
}

impl<'a> FromJson<'a> for Value {
    fn from_json(json: &'a Value) -> Option<Self> {
        Some(json.clone())
    }
}

impl<'a, T: FromJson<'a>> FromJson<'a> for Option<T> {
    fn from_json(json: &'a Value) -> Option<Self> {
        Some(T::from_json(json))
    }
}

impl<'a, T: FromJson<'a> + Default> FromJson<'a> for Vec<T> {
    fn from_json(json: &'a Value) -> Option<Self> {
        let items = json.as_array()?;
        Some(items.iter().map(|item| T::from_json(item).unwrap_or_default()).collect())
    }
}

impl<'a, T: FromJson<'a> + Default> FromJson<'a> for BTreeMap<String, T> {
    fn from_json(json: &'a Value) -> Option<Self> {
        let mut entries = Self::new();
        for (key, value) in json.as_object()? {
            entries.insert(key.clone(), T::from_json(value).unwrap_or_default());
        }
        Some(entries)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::models::{Job, Message, Problem};

    #[test]
    fn unexpected_field_does_not_affect_the_others() {
        let job = Job::read(&json!({
            "status": "hibernating", "watermark": -1, "lag": "far", "inputs": null, "new": 1,
        }));
        assert_eq!(job.status.as_deref(), Some("hibernating"));
        assert_eq!(job.watermark, Some(-1));
        assert_eq!(job.lag, None);
        assert_eq!(job.name, None);
        assert!(job.inputs.is_empty());
    }

    #[test]
    fn nested_option_tells_null_from_missing() {
        assert_eq!(Message::read(&json!({"payload": null})).payload, Some(None));
        assert_eq!(Message::read(&json!({})).payload, None);
    }

    #[test]
    fn renamed_field_is_read_by_its_json_name() {
        assert_eq!(Problem::read(&json!({"type": "a", "kind": "b"})).kind, Some("a"));
    }
}
