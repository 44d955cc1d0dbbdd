//! Maps Kafka's group ids and transactional ids, which may be any text, to valid names.

use std::fmt::Write as _;

use crate::ids::SubscriptionId;

/// The end of an escaped name. The start is kept, so that a pattern such as `team.>` still matches.
const SUFFIX: &str = "_-x";

/// Returns the name for an id; `None` if the id is empty or the name would be too long.
///
/// A valid name maps to itself, unless it is the escaped form of another id. Otherwise `_`, each
/// invalid byte and each misplaced dot become `_` and two hexadecimal digits, and `_-x` is added.
#[must_use]
pub fn escape_name(id: &str) -> Option<SubscriptionId> {
    if id.is_empty() {
        return None;
    }
    if is_plain(id) { id.parse().ok() } else { encode(id).parse().ok() }
}

/// Returns the id that [`escape_name`] maps to a name.
#[must_use]
pub fn unescape_name(name: &SubscriptionId) -> String {
    let escaped = decode(name.as_str()).filter(|id| !is_plain(id));
    escaped.unwrap_or_else(|| name.as_str().to_owned())
}

/// Returns whether an id maps to itself.
fn is_plain(id: &str) -> bool {
    // Each level of the recursion has a shorter id, and a valid name has a limited length.
    id.parse::<SubscriptionId>().is_ok() && decode(id).is_none_or(|inner| is_plain(&inner))
}

fn encode(id: &str) -> String {
    let mut name = String::new();
    for byte in id.bytes() {
        let is_separator = byte == b'.' && !name.is_empty() && !name.ends_with('.');
        if byte.is_ascii_alphanumeric() || byte == b'-' || is_separator {
            name.push(char::from(byte));
        } else {
            write!(name, "_{byte:02x}").expect("a string accepts every write");
        }
    }
    name + SUFFIX
}

/// Reverses [`encode`]; `None` if it does not produce `name`.
fn decode(name: &str) -> Option<String> {
    let mut parts = name.strip_suffix(SUFFIX)?.split('_');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok().filter(|id| !id.is_empty() && encode(id) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_map_to_themselves() {
        for id in ["orders", "team.a_b-c", "a_20b", "plain_-x", "_-x"] {
            assert_eq!(escape_name(id).expect("fits").as_str(), id);
        }
    }

    #[test]
    fn escaping_is_reversible() {
        for id in ["a b", "a_20b_-x", ".", "a..b.", "ü/~", "plain_-x", "team.x:1"] {
            assert_eq!(unescape_name(&escape_name(id).expect("fits")), id);
        }
        assert_eq!(escape_name("team.x:1").expect("fits").as_str(), "team.x_3a1_-x");
    }

    #[test]
    fn empty_and_long_ids_have_no_name() {
        assert_eq!(escape_name(""), None);
        assert_eq!(escape_name(&"n".repeat(250)), None);
        assert_eq!(escape_name(&" ".repeat(100)), None);
    }
}
