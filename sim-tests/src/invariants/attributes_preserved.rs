//! AttributesPreserved: a stored message has the key, content type, headers, delay, TTL and
//! priority that it was published with. A dead letter keeps the key, content type and headers.

use std::time::Duration;

use sprawl_core::broker::log::{Header, Message, PublishRequest};
use sprawl_core::ids::Priority;

use super::{Findings, wording};

/// Maximum lead of an entry's timestamp over the leader's cluster time for delays and TTLs to count
/// from that timestamp (rule T6).
const LOG_AHEAD_MS_MAX: u64 = 60_000;

/// Checks a message that was read or delivered against its publish request. `skew_ms` bounds the
/// difference between the clocks of the run.
pub(crate) fn check_attributes(
    published: &PublishRequest,
    header: &Header,
    message: &Message,
    skew_ms: u64,
    findings: &Findings,
) {
    let timing = header.timing;
    let options = &published.options;
    let (end, span) = timing.expires.zip(options.ttl).unwrap_or((timing.due, options.delay));
    let ahead_ms = (header.time.0 + span.as_millis() as u64).saturating_sub(end.0);
    let is_log_ahead = ahead_ms > LOG_AHEAD_MS_MAX && ahead_ms <= skew_ms;
    let appended = header.time.0 - if is_log_ahead { ahead_ms } else { 0 };
    let after_append = |at: u64| Duration::from_millis(at.saturating_sub(appended));
    let ttl = timing.expires.map(|expires| after_append(expires.0));
    // NoCorruptByteServed checks the payload.
    let original = Message { payload: message.payload.clone(), ..published.message.clone() };
    let stored = (message, after_append(timing.due.0), ttl, timing.priority);
    let expected = (&original, options.delay, options.ttl, options.priority);
    if stored != expected {
        let detail = format!(
            "{} was published with {}, {}, but {} is stored with {}, {}",
            published.id(),
            describe_metadata(&original),
            describe_terms(options.delay, options.ttl, options.priority),
            name_of(message),
            describe_metadata(message),
            describe_terms(after_append(timing.due.0), ttl, timing.priority)
        );
        findings.violated("AttributesPreserved", detail);
    }
}

/// Checks a dead letter against its original. The broker appends headers of its own.
pub(crate) fn check_letter_attributes(original: &Message, letter: &Message, findings: &Findings) {
    if (&letter.key, &letter.content_type) != (&original.key, &original.content_type)
        || !letter.headers.starts_with(&original.headers)
    {
        let detail = format!(
            "{} was published with {}, but its dead letter has {}",
            name_of(original),
            describe_metadata(original),
            describe_metadata(letter)
        );
        findings.violated("AttributesPreserved", detail);
    }
}

fn name_of(message: &Message) -> String {
    wording::optional(message.id.as_ref(), "a message without an id")
}

fn describe_metadata(message: &Message) -> String {
    let headers = message.headers.iter().map(|(name, value)| {
        let value = value.as_deref().map(String::from_utf8_lossy);
        format!("'{name}: {}'", wording::optional(value, "null"))
    });
    format!(
        "key {}, sequence {}, content type {}, headers {}",
        wording::in_words(&message.text_key()),
        wording::in_words(&message.sequence),
        wording::in_words(&message.content_type),
        wording::list(headers)
    )
}

fn describe_terms(delay: Duration, ttl: Option<Duration>, priority: Priority) -> String {
    let ttl = wording::optional(ttl.map(|ttl| format!("a TTL of {ttl:?}")), "no TTL");
    format!("a delay of {delay:?}, {ttl} and priority {}", priority.number())
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::log::{PublishOptions, Timing};
    use sprawl_core::ids::{Priority, Source};
    use sprawl_core::time::WallTime;

    use super::*;
    use crate::invariants::fixtures::{HOLDS, new_message, sealed, violations_of};

    const CHANGES: [fn(&mut Message); 3] = [
        |message| message.key = None,
        |message| message.content_type = None,
        |message| message.headers.clear(),
    ];

    fn published() -> PublishRequest {
        let message = Message {
            key: Some("k".into()),
            content_type: Some("text/plain".to_owned()),
            headers: Message::text_headers([("kind".to_owned(), "b".to_owned())]),
            ..new_message("a", None, "a")
        };
        let options = PublishOptions {
            delay: Duration::from_millis(20),
            ttl: Some(Duration::from_millis(50)),
            priority: Priority::MAX,
            ..Default::default()
        };
        PublishRequest {
            source: Source(1),
            topic: "t".parse().expect("the topic name is valid"),
            message,
            options,
        }
    }

    #[test]
    fn each_changed_attribute_is_a_violation() {
        let published = published();
        let check = |timing, message: &Message| {
            let plain = *sealed(1, 1, 0, published.message.clone()).header();
            let header = Header { time: WallTime(100), timing, ..plain };
            violations_of(|findings| check_attributes(&published, &header, message, 0, findings))
        };
        let right =
            Timing { due: WallTime(120), expires: Some(WallTime(150)), priority: Priority::MAX };
        assert_eq!(check(right, &published.message), HOLDS);
        for wrong in [
            Timing { due: WallTime(0), ..right },
            Timing { expires: None, ..right },
            Timing { priority: Priority::NORMAL, ..right },
        ] {
            assert_eq!(check(wrong, &published.message), ["AttributesPreserved"]);
        }
        for change in CHANGES {
            let mut message = published.message.clone();
            change(&mut message);
            assert_eq!(check(right, &message), ["AttributesPreserved"]);
        }
    }

    #[test]
    fn dead_letter_may_only_gain_headers() {
        let original = published().message;
        let check = |change: fn(&mut Message)| {
            let mut letter = original.clone();
            change(&mut letter);
            violations_of(|findings| check_letter_attributes(&original, &letter, findings))
        };
        assert_eq!(check(|letter| letter.headers.push(Default::default())), HOLDS);
        assert_eq!(CHANGES.map(check), [["AttributesPreserved"]; 3]);
    }
}
