//! Phrases that the details of violations share.

use std::fmt::Display;

use sprawl_core::broker::request::AckToken;

/// Returns the value, or the words that stand for its absence.
pub(crate) fn optional(value: Option<impl Display>, absent: &str) -> String {
    value.map_or_else(|| absent.to_owned(), |value| value.to_string())
}

/// Returns "1, 2 and 3", or "none" if there are no items.
pub(crate) fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.as_slice() {
        [] => "none".to_owned(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

/// Returns "offset 9 of partition 3".
pub(crate) fn position(position: (impl Display, impl Display)) -> String {
    let (partition, offset) = position;
    format!("offset {offset} of partition {partition}")
}

/// Returns "partition 3 of 'orders'". The quotes tell the log that the topic is not a message id.
pub(crate) fn topic_partition(partition: (impl Display, impl Display)) -> String {
    let (topic, number) = partition;
    format!("partition {number} of '{topic}'")
}

/// Returns "offset 9 of partition 3 of 'orders'".
pub(crate) fn topic_position(position: ((&str, impl Display), impl Display)) -> String {
    let (partition, offset) = position;
    format!("offset {offset} of {}", topic_partition(partition))
}

/// Returns "delivery 1 of offset 9 of partition 3 (token 3-9-1)".
pub(crate) fn delivery(token: AckToken) -> String {
    let at = position((token.partition, token.offset));
    format!("delivery {} of {at} (token {token})", token.attempt_number())
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::{Offset, PartitionId};

    use super::*;

    #[test]
    fn absent_value_is_replaced_by_words() {
        assert_eq!(optional(Some(Offset(7)), "nothing"), "7");
        assert_eq!(optional(None::<Offset>, "nothing"), "nothing");
    }

    #[test]
    fn lists_of_any_length_read_as_prose() {
        let lists = [0, 1, 2, 3].map(|count: u32| list(1..=count));
        assert_eq!(lists, ["none", "1", "1 and 2", "1, 2 and 3"]);
    }

    #[test]
    fn positions_name_each_of_their_numbers() {
        assert_eq!(position((PartitionId(3), Offset(9))), "offset 9 of partition 3");
        assert_eq!(topic_position((("orders", 3), 9)), "offset 9 of partition 3 of 'orders'");
        let token = AckToken { partition: PartitionId(3), offset: Offset(10), attempt: 1 };
        assert_eq!(delivery(token), "delivery 1 of offset 10 of partition 3 (token 3-a-1)");
    }
}
