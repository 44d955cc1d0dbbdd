//! Finds the retained messages that match a filter.
//!
//! The rows are sorted by MQTT topic, so they are their own index: after a row that does not match,
//! the search skips to the next name that can.

use super::reply::{RetainedMessage, RetainedPage};
use super::request::{PAGE_ITEMS_MAX, ReadRetained};
use super::rows::RETAINED;
use crate::mqtt_topic::{MqttTopic, TopicFilter};
use crate::small_limits::Limit;
use crate::tasks::runtime::TaskContext;
use crate::wire;

/// The size from which a page takes no further topics.
const PAGE_BYTES_MAX: Limit<usize> = Limit::new(1 << 20, "retained-page-bytes", &[1, 200]);
/// The number of rows after which a page ends, however few of them match.
const PAGE_SCANNED_MAX: Limit<usize> = Limit::new(2_000, "retained-scan", &[1, 2]);
/// The length of a key's part after the MQTT topic.
const KEY_SUFFIX_BYTES: usize = 9;

/// Reads a page. It ends only between two MQTT topics.
pub(super) fn read_page(read: &ReadRetained, ctx: &TaskContext<'_>) -> RetainedPage {
    let literal = read.filter.as_ref().map_or("", |filter| filter.literal_prefix());
    let prefix = [RETAINED, literal.as_bytes()].concat();
    let after = |topic: &MqttTopic| [RETAINED, topic.as_str().as_bytes(), &[1]].concat();
    let mut from = read.after.as_ref().map(after).unwrap_or_default();
    let count_max = read.count_max.clamp(1, PAGE_ITEMS_MAX) as usize;
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut scanned = 0;
    let mut last = bytes::Bytes::new();
    while let Some((key, value)) = ctx.scan_paged(&prefix, &from).next() {
        let name = key.slice(RETAINED.len()..key.len() - KEY_SUFFIX_BYTES);
        let is_full = messages.len() >= count_max
            || bytes >= PAGE_BYTES_MAX.get()
            || PAGE_SCANNED_MAX.is_reached(scanned);
        if is_full && name != last {
            let next = std::str::from_utf8(&last).ok().and_then(|last| last.parse().ok());
            return RetainedPage { messages, next };
        }
        from = [&key[..], &[0]].concat();
        if let Some(filter) = read.filter.as_ref().filter(|filter| !filter.matches_key(&name)) {
            from = from.max([RETAINED, &next_candidate(filter, &name)].concat());
        } else if let Ok(found) = wire::decode::<RetainedMessage>(&value)
            && found.expires_at.is_none_or(|at| at > ctx.now.wall)
        {
            bytes += value.len();
            messages.push(found);
        }
        scanned += 1;
        last = name;
    }
    RetainedPage { messages, next: None }
}

/// Returns a text below which no name after `name` matches the filter.
fn next_candidate(filter: &TopicFilter, name: &[u8]) -> Vec<u8> {
    let mut wanted = filter.pattern().split('/');
    let mut start = 0;
    for level in name.split(|byte| *byte == b'/') {
        // No UTF-8 text has the byte 0xff, so it follows all names with the same earlier levels.
        let with = |next: &[u8]| [&name[..start], next].concat();
        match wanted.next().map(str::as_bytes) {
            Some(b"#") => break,
            Some(literal) if literal == b"+" || literal == level => start += level.len() + 1,
            Some(literal) => {
                let mut candidates = [with(literal), with(&[literal, b"/"].concat())].into_iter();
                return candidates.find(|one| &one[..] > name).unwrap_or_else(|| with(&[0xff]));
            }
            None => return with(&[0xff]),
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn search_skips_to_the_wanted_level_and_then_past_its_siblings() {
        let filter = "+/7/state".parse().expect("a filter");
        assert_eq!(next_candidate(&filter, b"site/1/state"), b"site/7");
        assert_eq!(next_candidate(&filter, b"site/70/state"), b"site/\xff");
    }

    proptest! {
        #[test]
        fn search_skips_no_match(
            filter in r"((a|a-|b|\+|)/){0,3}(a|a-|b|\+|#)",
            names in prop::collection::btree_set(r"((a|a-|ab|b|)/){0,3}(a|a-|ab|b)", 0..60),
        ) {
            let filter: TopicFilter = filter.parse().expect("a filter");
            let matches = |name: &&String| filter.matches_key(name.as_bytes());
            for name in names.iter().filter(|name| !matches(name)) {
                let next = next_candidate(&filter, name.as_bytes());
                let later = names.range(name.clone()..).find(matches);
                prop_assert!(later.is_none_or(|later| later.as_bytes() >= &next[..]), "{name}");
            }
        }
    }
}
