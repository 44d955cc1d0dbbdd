//! The topics and partitions in the subscriptions and assignments of Kafka's consumers. All
//! versions of both start with the same fields. The group protocol does not depend on them.

use bytes::{Buf as _, BufMut as _, Bytes};
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::groups::{ASSIGNMENTS_BYTES_MAX, PROFILES_BYTES_MAX};

/// Returns the valid topic names of a subscription, sorted; `None` if it is malformed or too large.
pub(super) fn parse_subscription(mut data: &[u8]) -> Option<Vec<TopicName>> {
    let mut topics: Vec<TopicName> = Vec::new();
    for _ in 0..read_head(&mut data, PROFILES_BYTES_MAX)? {
        topics.extend(read_string(&mut data)?.parse::<TopicName>().ok());
    }
    topics.sort_unstable();
    topics.dedup();
    Some(topics)
}

/// Returns the partitions of an assignment by topic; `None` if it is malformed or too large.
pub(super) fn parse_assignment(mut data: &[u8]) -> Option<Vec<(TopicName, Vec<u32>)>> {
    let mut topics = Vec::new();
    for _ in 0..read_head(&mut data, ASSIGNMENTS_BYTES_MAX)? {
        let topic: TopicName = read_string(&mut data)?.parse().ok()?;
        let mut numbers = Vec::new();
        for _ in 0..data.try_get_i32().ok()? {
            numbers.push(u32::try_from(data.try_get_i32().ok()?).ok()?);
        }
        topics.push((topic, numbers));
    }
    Some(topics)
}

/// Encodes an assignment in version 0, without user data.
pub(super) fn encode_assignment(topics: &[(TopicName, Vec<u32>)]) -> Bytes {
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
