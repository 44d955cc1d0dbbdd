//! Limits the number and the length of the values in a JSON document before it is decoded.

use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::explain::explain;
use crate::problem::{Kind, Problem};

/// Maximum number of values in a document: twice the longest list that an endpoint accepts.
const VALUES_MAX: usize = 20_000;
/// Maximum length of a string or field name in bytes.
const STRING_BYTES_MAX: usize = 1 << 20;

/// Checks a JSON document against the limits on value count and string length, without building it.
/// The top-level `raw_fields` are exempt.
///
/// # Errors
///
/// 422 that names the top-level field in which a limit was exceeded; 400 for invalid JSON.
pub(super) fn check(json: &[u8], raw_fields: &[&str]) -> Result<(), Problem> {
    // Every value takes at least one byte.
    if json.len() <= VALUES_MAX {
        return Ok(());
    }
    let mut usage = Usage::default();
    let counter = Counter { usage: &mut usage, raw_fields: Some(raw_fields) };
    let Err(error) = counter.deserialize(&mut serde_json::Deserializer::from_slice(json)) else {
        return Ok(());
    };
    let Some(exceeded) = usage.exceeded else { return Err(explain(json, 0, &error)) };
    let problem = Problem::new(Kind::Impossible, exceeded);
    Err(if usage.field.is_empty() { problem } else { problem.about(&usage.field) })
}

#[derive(Default)]
struct Usage {
    values: usize,
    /// The top-level field that is being checked, to name in an error.
    field: String,
    /// The error message for the limit that was exceeded, if any.
    exceeded: Option<String>,
}

impl Usage {
    fn exceed<E: Error>(&mut self, limit: String) -> Result<(), E> {
        self.exceeded = Some(limit);
        Err(E::custom("limit exceeded"))
    }

    fn check_string<E: Error>(&mut self, text: &str) -> Result<(), E> {
        if text.len() > STRING_BYTES_MAX {
            return self.exceed(format!("a string is longer than {STRING_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

struct Counter<'a> {
    usage: &'a mut Usage,
    /// The top-level fields that are exempt from the limits; `None` inside nested values.
    raw_fields: Option<&'a [&'a str]>,
}

impl Counter<'_> {
    fn nested(&mut self) -> Counter<'_> {
        Counter { usage: self.usage, raw_fields: None }
    }
}

impl<'de> DeserializeSeed<'de> for Counter<'_> {
    type Value = ();

    fn deserialize<D: serde::Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        self.usage.values += 1;
        if self.usage.values > VALUES_MAX {
            return self.usage.exceed(format!("more than {VALUES_MAX} JSON values in one request"));
        }
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Counter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.usage.check_string(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self.nested())?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            self.usage.check_string(&name)?;
            if let Some(raw_fields) = self.raw_fields {
                if raw_fields.contains(&name.as_str()) {
                    fields.next_value::<IgnoredAny>()?;
                    continue;
                }
                self.usage.field = name;
            }
            fields.next_value_seed(self.nested())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(json: &str) -> Result<(), String> {
        check(json.as_bytes(), &["payload"]).map_err(|problem| problem.detail().to_owned())
    }

    fn list(length: usize) -> String {
        format!("[{}]", vec!["0"; length].join(","))
    }

    #[test]
    fn values_are_counted_at_every_depth() {
        assert_eq!(checked(&format!(r#"{{"a":{}}}"#, list(VALUES_MAX - 2))), Ok(()));
        let too_many = Err("a: more than 20000 JSON values in one request".to_owned());
        assert_eq!(checked(&format!(r#"{{"a":{}}}"#, list(VALUES_MAX - 1))), too_many);
        assert_eq!(checked(&format!(r#"{{"a":{{"payload":{}}}}}"#, list(VALUES_MAX))), too_many);
    }

    #[test]
    fn only_raw_fields_are_unlimited() {
        let long = "x".repeat(STRING_BYTES_MAX + 1);
        assert_eq!(checked(&format!(r#"{{"payload":["{long}",{}]}}"#, list(VALUES_MAX))), Ok(()));
        let too_long = Err("key: a string is longer than 1048576 bytes".to_owned());
        assert_eq!(checked(&format!(r#"{{"key":"{long}"}}"#)), too_long);
    }

    #[test]
    fn a_value_that_cannot_be_walked_does_not_lift_the_limit() {
        assert!(checked(&format!(r#"{{"a":1e999,"b":{}}}"#, list(VALUES_MAX))).is_err());
    }
}
