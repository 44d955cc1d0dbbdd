//! Kafka's byte rates for users and client ids. Each is an ordinary quota, whose name gives its
//! subject: `kafka.RATE`, `kafka.RATE.USER`, `kafka.RATE@CLIENT` or `kafka.RATE@CLIENT@USER`.

use std::borrow::Cow;

use sprawl_core::cluster::access::{AccessName, Principal, Selector};

/// The start of a user's name that is escaped in the name of its quota. No local user has it.
const ESCAPED: char = '_';
/// Kafka's name for the user of a listener without authentication.
const ANONYMOUS: &str = "ANONYMOUS";

/// Kafka's keys for the rates of producers and of consumers.
pub const RATES: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];

/// The rate that a quota limits, and its clients. An empty name stands for Kafka's default entity,
/// and `None` for a type of entity that the quota ignores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaQuota<'a> {
    /// The position in [`RATES`].
    pub rate: usize,
    /// The name of the user, or one principal as `KIND:NAME`.
    pub user: Option<Cow<'a, str>>,
    /// The client id.
    pub client: Option<Cow<'a, str>>,
}

impl<'a> KafkaQuota<'a> {
    /// Parses the name of a quota. Returns `None` for one that is not Kafka's.
    pub fn parse(name: &'a str) -> Option<Self> {
        let name = name.strip_prefix("kafka.")?;
        let rate = RATES.iter().position(|key| name.starts_with(*key))?;
        let rest = &name[RATES[rate].len()..];
        let Some(rest) = rest.strip_prefix('@') else {
            let user = if rest.is_empty() { rest } else { rest.strip_prefix('.')? };
            return Some(Self { rate, user: Some(parse_user(user)?), client: None });
        };
        let mut parts = rest.splitn(2, '@');
        let client = Some(unescape(parts.next()?)?);
        let user = match parts.next() {
            Some(user) => Some(parse_user(user)?),
            None => None,
        };
        Some(Self { rate, user, client })
    }

    /// Returns the name of the quota.
    pub fn name(&self) -> String {
        let rate = RATES[self.rate];
        let user = self.user.as_deref().map(write_user);
        match (self.client.as_deref().map(escape), user.as_deref()) {
            (None, None | Some("")) => format!("kafka.{rate}"),
            (None, Some(user)) => format!("kafka.{rate}.{user}"),
            (Some(client), None) => format!("kafka.{rate}@{client}"),
            (Some(client), Some(user)) => format!("kafka.{rate}@{client}@{user}"),
        }
    }

    /// Returns the selector to store with the quota, or `None` if the user is no single principal.
    pub fn selector(&self) -> Option<Selector> {
        let selector: Selector = match self.user.as_deref() {
            None | Some("") => return Some(Selector::everyone()),
            Some(user) if user.parse::<Principal>().is_ok() => user.parse().ok()?,
            // Groups have no place in Kafka's order of precedence.
            Some(user) if user.parse::<Selector>().is_ok() => return None,
            Some(user) => format!("user:{user}").parse().ok()?,
        };
        selector.prefix().is_none().then_some(selector)
    }

    /// Returns whether the quota's user has the name of a principal. As in Kafka, it does not
    /// matter how that has authenticated.
    pub(super) fn names(&self, principal: Option<&Principal>) -> bool {
        let name = principal.map_or(ANONYMOUS, Principal::name);
        self.user.as_deref() == Some(name) && !self.is_for_one_principal()
    }

    fn is_for_one_principal(&self) -> bool {
        self.user.as_deref().is_some_and(|user| user.parse::<Principal>().is_ok())
    }

    /// Returns whether the quota applies to a client id. Only Kafka clients have one.
    pub(super) fn selects(&self, client_id: Option<&str>) -> bool {
        let Some(own) = self.client.as_deref() else { return true };
        client_id.is_some_and(|id| own.is_empty() || own == id)
    }

    /// Returns Kafka's precedence; the highest applies. The user counts before the client id, and a
    /// name before the default. One principal counts before all that have its name.
    pub(super) fn rank(&self) -> u8 {
        let rank_of = |entity: Option<&str>| -> u8 {
            match entity {
                None => 0,
                Some("") => 1,
                Some(_) => 2,
            }
        };
        let user = rank_of(self.user.as_deref()) + u8::from(self.is_for_one_principal());
        3 * user + rank_of(self.client.as_deref())
    }
}

fn write_user(user: &str) -> String {
    if user.is_empty() || user.parse::<AccessName>().is_ok() {
        user.to_owned()
    } else {
        format!("{ESCAPED}{}", escape(user))
    }
}

fn parse_user(text: &str) -> Option<Cow<'_, str>> {
    text.strip_prefix(ESCAPED).map_or(Some(Cow::Borrowed(text)), unescape)
}

/// Writes each byte that a quota's name cannot hold as `+` and two hexadecimal digits.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"_.-".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("+{byte:02x}"));
        }
    }
    escaped
}

fn unescape(text: &str) -> Option<Cow<'_, str>> {
    let Some((start, rest)) = text.split_once('+') else { return Some(Cow::Borrowed(text)) };
    let mut bytes = start.as_bytes().to_vec();
    for part in rest.split('+') {
        let (digits, plain) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(plain.as_bytes());
    }
    String::from_utf8(bytes).ok().map(Cow::Owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota_of<'a>(user: Option<&'a str>, client: Option<&'a str>) -> KafkaQuota<'a> {
        KafkaQuota { rate: 1, user: user.map(Cow::Borrowed), client: client.map(Cow::Borrowed) }
    }

    #[test]
    fn user_is_a_name_of_any_kind_or_one_principal() {
        let of = |user| quota_of(Some(user), None);
        let principal = |text: &str| text.parse::<Principal>().expect("a principal");
        for text in ["user:ann", "oidc:ann", "ldap:ann", "cert:ann", "token:ann"] {
            assert!(of("ann").names(Some(&principal(text))), "{text}");
            assert!(!of("anna").names(Some(&principal(text))), "{text}");
        }
        assert!(of(ANONYMOUS).names(None) && !of("ann").names(None));
        assert!(!of("user:ann").names(Some(&principal("oidc:user:ann"))));
        assert_eq!(of("oidc:ann").selector(), "oidc:ann".parse().ok());
        assert_eq!(of("a+b").name(), "kafka.consumer_byte_rate.a+b");
        for user in ["*", "ann*", "oidc:*", "oidc-group:staff", "line\nfeed"] {
            assert_eq!(of(user).selector(), None, "{user}");
        }
    }

    #[test]
    fn entities_survive_in_names_and_have_the_precedence_of_kafka() {
        let mut ranks = Vec::new();
        for user in [Some("oidc:auth0|1"), Some("a+b@example.org"), Some(""), None] {
            for client in [Some("app @+\u{e9}"), Some(""), None] {
                let quota = quota_of(user, client);
                if user.is_some() || client.is_some() {
                    assert_eq!(KafkaQuota::parse(&quota.name()).as_ref(), Some(&quota));
                    assert_eq!(quota.selects(None), client.is_none());
                    ranks.push(quota.rank());
                }
            }
        }
        assert_eq!(ranks, [11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!(KafkaQuota::parse("kafka.producer_byte_rates"), None);
    }
}
