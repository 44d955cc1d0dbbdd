//! Maps Kafka's group ids and transactional ids, which may be any text, to valid names.

use std::fmt::Write as _;

use crate::ids::{IdHash, SubscriptionId};

/// The end of an escaped name. The start is kept, so that a pattern such as `team.>` still matches.
const SUFFIX: &str = "_-x";
/// The most that a shortened name keeps of its id, after escaping. With the hash, it leaves room
/// for the ending that a share group's subscriptions add. This is a stored form.
const KEPT_BYTES_MAX: usize = 192;
/// The length of the hash at the end of a shortened name.
const HASH_DIGITS: usize = 32;
/// The length of the longest character, after escaping.
const CHARACTER_BYTES_MAX: usize = 12;

/// Returns the name for an id; `None` if the id is empty or too long for Kafka's protocol.
///
/// A valid name maps to itself, unless it is the escaped form of another id. Otherwise `_`, each
/// invalid byte and each misplaced dot become `_` and two hexadecimal digits, and `_-x` is added.
/// If the result is too long, only the start of the id is escaped, and a hash of all of it follows.
#[must_use]
pub fn escape_name(id: &str) -> Option<SubscriptionId> {
    if id.is_empty() || i16::try_from(id.len()).is_err() {
        return None;
    }
    if is_plain(id) {
        return id.parse().ok();
    }
    encode(id).parse().or_else(|_| shorten(id).parse()).ok()
}

/// Returns the id that [`escape_name`] maps to a name. A shortened name is returned as it is, and
/// is another id of the same group.
#[must_use]
pub fn unescape_name(name: &SubscriptionId) -> String {
    let escaped = decode(name.as_str()).filter(|id| !is_plain(id));
    escaped.unwrap_or_else(|| name.as_str().to_owned())
}

/// Returns the start of the id that a name stands for, if the name is a shortened one.
pub(super) fn start_of_shortened(name: &str) -> Option<String> {
    let (kept, hash) = name.split_at_checked(name.len().checked_sub(HASH_DIGITS)?)?;
    let is_full = kept.len() + CHARACTER_BYTES_MAX > KEPT_BYTES_MAX;
    if is_full && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) { decode(kept) } else { None }
}

fn shorten(id: &str) -> String {
    let ends: Vec<usize> = id.char_indices().map(|(at, _)| at).take(KEPT_BYTES_MAX).collect();
    // The first end is 0, and the empty start always fits.
    let fitting = ends.partition_point(|end| encode(&id[..*end]).len() <= KEPT_BYTES_MAX);
    let kept = encode(&id[..ends[fitting - 1]]);
    format!("{kept}{:032x}", IdHash::of(id.as_bytes()).0)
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
    fn long_ids_keep_their_start_and_stay_distinct() {
        for filler in ["n", " ", "/_", ".", "🦀"] {
            let id = format!("team.{}", filler.repeat(250));
            let name = escape_name(&id).expect("is shortened");
            let start = start_of_shortened(name.as_str()).expect("is recognized");
            assert!(name.as_str().starts_with("team.") && id.starts_with(&start), "{name}");
            assert_ne!(escape_name(&format!("{id}2")).as_ref(), Some(&name));
            assert_eq!(escape_name(&unescape_name(&name)), Some(name));
        }
        assert_eq!(start_of_shortened(&format!("a_-x{}", "0".repeat(32))), None);
    }

    #[test]
    fn ids_that_kafka_refuses_have_no_name() {
        assert_eq!(escape_name(""), None);
        assert_eq!(escape_name(&"n".repeat(32_768)), None);
    }
}
