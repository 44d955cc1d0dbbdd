//! The topics and partitions in the subscriptions and assignments of Kafka's consumers. All
//! versions of both start with the same fields. Only a mixed group depends on them.

use bytes::{Buf as _, BufMut as _, Bytes};

use super::classic_protocol::{ASSIGNMENTS_BYTES_MAX, PROFILES_BYTES_MAX};
use crate::ids::TopicName;

/// The protocol type of the members that use these formats.
pub(super) const CONSUMER_TYPE: &str = "consumer";

/// Returns the valid topic names of a subscription, sorted; `None` if it is malformed or too large.
#[must_use]
pub fn parse_subscription(mut data: &[u8]) -> Option<Vec<TopicName>> {
    let mut topics: Vec<TopicName> = Vec::new();
    for _ in 0..read_head(&mut data, PROFILES_BYTES_MAX)? {
        topics.extend(TopicName::parse_any(read_string(&mut data)?).ok());
    }
    topics.sort_unstable();
    topics.dedup();
    Some(topics)
}

/// Returns the partitions of an assignment by topic; `None` if it is malformed or too large.
#[must_use]
pub fn parse_assignment(mut data: &[u8]) -> Option<Vec<(TopicName, Vec<u32>)>> {
    let count = read_head(&mut data, ASSIGNMENTS_BYTES_MAX)?;
    read_partitions(&mut data, count)
}

/// Encodes an assignment in version 0, without user data.
#[must_use]
pub fn encode_assignment(topics: &[(TopicName, Vec<u32>)]) -> Bytes {
    let mut data: Vec<u8> = Vec::new();
    data.put_i16(0);
    data.put_i32(topics.len() as i32);
    for (topic, numbers) in topics {
        data.put_i16(topic.as_str().len() as i16);
        data.put_slice(topic.as_str().as_bytes());
        data.put_i32(numbers.len() as i32);
        numbers.iter().for_each(|&number| data.put_u32(number));
    }
    data.put_i32(-1);
    data.into()
}

/// Returns the partitions that a subscription's sender still consumes; `None` if it is malformed.
pub(super) fn parse_owned(mut data: &[u8]) -> Option<Vec<(TopicName, Vec<u32>)>> {
    let version = data.try_get_i16().ok()?;
    for _ in 0..data.try_get_i32().ok()? {
        read_string(&mut data)?;
    }
    let user_bytes = usize::try_from(data.try_get_i32().ok()?).unwrap_or(0);
    data = data.get(user_bytes..)?;
    // Version 0 is eager: a member gives up everything before it joins. Some eager clients label
    // the same fields as version 1.
    if version == 0 || data.is_empty() {
        return Some(Vec::new());
    }
    let count = data.try_get_i32().ok()?;
    read_partitions(&mut data, count)
}

/// Whether an assignment has user data; `None` if it is malformed.
pub(super) fn has_user_data(mut data: &[u8]) -> Option<bool> {
    if data.is_empty() {
        return Some(false);
    }
    let count = read_head(&mut data, ASSIGNMENTS_BYTES_MAX)?;
    read_partitions(&mut data, count)?;
    Some(data.try_get_i32().ok()? > 0)
}

fn read_partitions(data: &mut &[u8], count: i32) -> Option<Vec<(TopicName, Vec<u32>)>> {
    let mut topics = Vec::new();
    for _ in 0..count {
        let topic = TopicName::parse_any(read_string(data)?).ok()?;
        let mut numbers = Vec::new();
        for _ in 0..data.try_get_i32().ok()? {
            numbers.push(u32::try_from(data.try_get_i32().ok()?).ok()?);
        }
        topics.push((topic, numbers));
    }
    Some(topics)
}

/// Skips the version, and reads the number of topics.
fn read_head(data: &mut &[u8], bytes_max: usize) -> Option<i32> {
    if data.len() > bytes_max {
        return None;
    }
    data.try_get_i16().ok()?;
    data.try_get_i32().ok()
}

fn read_string<'a>(data: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::try_from(data.try_get_i16().ok()?).ok()?;
    let (text, rest) = (*data).split_at_checked(length)?;
    *data = rest;
    std::str::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_is_parsed_unless_truncated() {
        let topics = vec![("orders".parse().expect("a valid name"), vec![0, 2])];
        let data = encode_assignment(&topics);
        assert_eq!(parse_assignment(&data), Some(topics));
        for end in 0..data.len() - 4 {
            assert_eq!(parse_assignment(&data[..end]), None);
        }
    }

    #[test]
    fn subscription_skips_invalid_names() {
        let topics = parse_subscription(b"\0\x01\0\0\0\x02\0\x01t\0\x01?");
        assert_eq!(topics, Some(vec!["t".parse().expect("a valid name")]));
        assert_eq!(parse_subscription(b"\0\x01\x7f\xff\xff\xff"), None);
    }
}
