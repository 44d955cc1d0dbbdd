//! The text in which a role's description lists the ACLs of a principal. This is a stored form:
//! `User:ann; Read Topic Literal orders; Write Topic Prefixed shop.`

use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};

use super::grants::AclRule;

const SEPARATOR: &str = "; ";

/// Lists a principal and its rules.
pub(super) fn format(principal: &str, rules: &[AclRule]) -> String {
    let mut parts = vec![escape(principal)];
    parts.extend(rules.iter().map(|AclRule { operation, resource, pattern, name }| {
        format!("{operation:?} {resource:?} {pattern:?} {}", escape(name))
    }));
    parts.join(SEPARATOR)
}

/// Returns the principal and the rules of a description, unless it has another form.
pub(super) fn parse(description: &str) -> Option<(String, Vec<AclRule>)> {
    let mut parts = description.split(SEPARATOR);
    Some((unescape(parts.next()?)?, parts.map(parse_rule).collect::<Option<_>>()?))
}

fn parse_rule(text: &str) -> Option<AclRule> {
    let mut words = text.splitn(4, ' ');
    Some(AclRule {
        operation: variant(words.next()?)?,
        resource: variant(words.next()?)?,
        pattern: variant(words.next()?)?,
        name: unescape(words.next()?)?,
    })
}

fn variant<'a, T: Deserialize<'a>>(name: &str) -> Option<T> {
    T::deserialize(StrDeserializer::<Error>::new(name)).ok()
}

/// Replaces `%`, `;` and control characters with `%` and their code in two hexadecimal digits.
///
/// This is not the percent-encoding of URLs, which escapes UTF-8 bytes: U+0085 is stored as `%85`.
fn escape(text: &str) -> String {
    let spell = |c: char| match c.is_control() || c == '%' || c == ';' {
        true => format!("%{:02X}", u32::from(c)),
        false => c.to_string(),
    };
    text.chars().map(spell).collect()
}

fn unescape(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut plain = pieces.next()?.to_owned();
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2)?;
        plain.push(u8::from_str_radix(code, 16).ok()?.into());
        plain.push_str(rest);
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sprawl_core::cluster::access::{Operation, PatternType, ResourceType};

    #[test]
    fn any_name_round_trips_in_the_stored_form() {
        let operation = Operation::Read;
        let resource = ResourceType::Group;
        let name = "a b; 5%\n\u{85}é".to_owned();
        let rules = vec![AclRule { operation, resource, pattern: PatternType::Literal, name }];
        let text = format("User:x; y", &rules);
        assert_eq!(text, "User:x%3B y; Read Group Literal a b%3B 5%25%0A%85é");
        assert_eq!(parse(&text), Some(("User:x; y".to_owned(), rules)));
        assert_eq!(parse("Team a; reads everything"), None);
    }
}
