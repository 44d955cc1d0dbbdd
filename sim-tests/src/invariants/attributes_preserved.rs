//! AttributesPreserved: a stored message has the key, content type, headers, delay, TTL and
//! priority that it was published with. A dead letter keeps the key, content type and headers.

use std::time::Duration;

use sprawl_core::broker::log::{Envelope, Header, PublishRequest};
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
    envelope: &Envelope,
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
    let stored = (envelope, after_append(timing.due.0), ttl, timing.priority);
    let expected = (&published.draft.envelope, options.delay, options.ttl, options.priority);
    if stored != expected {
        let original = &published.draft.envelope;
        let detail = format!(
            "{} was published with {}, {}, but {} is stored with {}, {}",
            original.id,
            describe_envelope(original),
            describe_terms(options.delay, options.ttl, options.priority),
            envelope.id,
            describe_envelope(envelope),
            describe_terms(after_append(timing.due.0), ttl, timing.priority)
        );
        findings.violated("AttributesPreserved", detail);
    }
}

/// Checks a dead letter against its original. The broker appends headers of its own.
pub(crate) fn check_letter_attributes(original: &Envelope, letter: &Envelope, findings: &Findings) {
    if (&letter.key, &letter.content_type) != (&original.key, &original.content_type)
        || !letter.headers.starts_with(&original.headers)
    {
        let detail = format!(
            "{} was published with {}, but its dead letter has {}",
            original.id,
            describe_envelope(original),
            describe_envelope(letter)
        );
        findings.violated("AttributesPreserved", detail);
    }
}

fn describe_envelope(envelope: &Envelope) -> String {
    let headers = envelope.headers.iter().map(|(name, value)| format!("'{name}: {value}'"));
    format!(
        "key {}, sequence {}, content type {}, headers {}",
        wording::in_words(&envelope.key),
        wording::in_words(&envelope.sequence),
        wording::in_words(&envelope.content_type),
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
    use crate::invariants::fixtures::{HOLDS, draft, sealed, violations_of};

    const CHANGES: [fn(&mut Envelope); 3] = [
        |envelope| envelope.key = None,
        |envelope| envelope.content_type = None,
        |envelope| envelope.headers.clear(),
    ];

    fn published() -> PublishRequest {
        let mut draft = draft("a", None, "a");
        draft.envelope.key = Some("k".to_owned());
        draft.envelope.content_type = Some("text/plain".to_owned());
        draft.envelope.headers.push(("kind".to_owned(), "b".to_owned()));
        let options = PublishOptions {
            delay: Duration::from_millis(20),
            ttl: Some(Duration::from_millis(50)),
            priority: Priority::MAX,
            ..Default::default()
        };
        PublishRequest {
            source: Source(1),
            topic: "t".parse().expect("the topic name is valid"),
            draft,
            options,
        }
    }

    #[test]
    fn each_changed_attribute_is_a_violation() {
        let published = published();
        let check = |timing, envelope: &Envelope| {
            let plain = *sealed(1, 1, 0, published.draft.clone()).header();
            let header = Header { time: WallTime(100), timing, ..plain };
            violations_of(|findings| check_attributes(&published, &header, envelope, 0, findings))
        };
        let right =
            Timing { due: WallTime(120), expires: Some(WallTime(150)), priority: Priority::MAX };
        assert_eq!(check(right, &published.draft.envelope), HOLDS);
        for wrong in [
            Timing { due: WallTime(0), ..right },
            Timing { expires: None, ..right },
            Timing { priority: Priority::NORMAL, ..right },
        ] {
            assert_eq!(check(wrong, &published.draft.envelope), ["AttributesPreserved"]);
        }
        for change in CHANGES {
            let mut envelope = published.draft.envelope.clone();
            change(&mut envelope);
            assert_eq!(check(right, &envelope), ["AttributesPreserved"]);
        }
    }

    #[test]
    fn dead_letter_may_only_gain_headers() {
        let original = published().draft.envelope;
        let check = |change: fn(&mut Envelope)| {
            let mut letter = original.clone();
            change(&mut letter);
            violations_of(|findings| check_letter_attributes(&original, &letter, findings))
        };
        assert_eq!(check(|letter| letter.headers.push(Default::default())), HOLDS);
        assert_eq!(CHANGES.map(check), [["AttributesPreserved"]; 3]);
    }
}
