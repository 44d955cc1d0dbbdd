//! Kafka's byte rates for users and client ids. Each is an ordinary quota, whose name gives its
//! subject: `kafka.RATE`, `kafka.RATE.USER`, `kafka.RATE@CLIENT` or `kafka.RATE@CLIENT@USER`.

use std::borrow::Cow;

/// Kafka's keys for the rates of producers and of consumers.
pub const RATES: [&str; 2] = ["producer_byte_rate", "consumer_byte_rate"];

/// The rate that a quota limits, and its clients. An empty name stands for Kafka's default entity,
/// and `None` for a type of entity that the quota ignores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaQuota<'a> {
    /// The position in [`RATES`].
    pub rate: usize,
    /// The name of the user.
    pub user: Option<&'a str>,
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
            return Some(Self { rate, user: Some(user), client: None });
        };
        let mut parts = rest.splitn(2, '@');
        let client = Some(unescape(parts.next()?)?);
        Some(Self { rate, user: parts.next(), client })
    }

    /// Returns the name of the quota.
    pub fn name(&self) -> String {
        let rate = RATES[self.rate];
        match (self.client.as_deref().map(escape), self.user) {
            (None, None | Some("")) => format!("kafka.{rate}"),
            (None, Some(user)) => format!("kafka.{rate}.{user}"),
            (Some(client), None) => format!("kafka.{rate}@{client}"),
            (Some(client), Some(user)) => format!("kafka.{rate}@{client}@{user}"),
        }
    }

    /// Returns whether the quota applies to a client id. Only Kafka clients have one.
    pub(super) fn selects(&self, client_id: Option<&str>) -> bool {
        let Some(own) = self.client.as_deref() else { return true };
        client_id.is_some_and(|id| own.is_empty() || own == id)
    }

    /// Returns Kafka's precedence; the highest applies. The user counts before the client id, and a
    /// name before the default.
    pub(super) fn rank(&self) -> u8 {
        let rank_of = |entity: Option<&str>| -> u8 {
            match entity {
                None => 0,
                Some("") => 1,
                Some(_) => 2,
            }
        };
        3 * rank_of(self.user) + rank_of(self.client.as_deref())
    }
}

/// Writes each byte that a quota's name cannot hold as `+` and two hexadecimal digits.
fn escape(client_id: &str) -> String {
    let mut escaped = String::new();
    for byte in client_id.bytes() {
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

    #[test]
    fn entities_survive_in_names_and_have_the_precedence_of_kafka() {
        let mut ranks = Vec::new();
        for user in [Some("a@example.org"), Some(""), None] {
            for client in [Some("app @+\u{e9}"), Some(""), None] {
                let quota = KafkaQuota { rate: 1, user, client: client.map(Cow::Borrowed) };
                if user.is_some() || client.is_some() {
                    assert_eq!(KafkaQuota::parse(&quota.name()).as_ref(), Some(&quota));
                    assert_eq!(quota.selects(None), client.is_none());
                    ranks.push(quota.rank());
                }
            }
        }
        assert_eq!(ranks, [8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!(KafkaQuota::parse("kafka.producer_byte_rates"), None);
    }
}
