//! Phrases that the details of violations share.

use std::fmt::{Debug, Display};
use std::iter::Peekable;
use std::str::Chars;

use sprawl_core::broker::request::AckToken;
use sprawl_core::cluster::metadata::Partition;

/// Returns the value, or the words that stand for its absence.
pub(crate) fn optional(value: Option<impl Display>, absent: &str) -> String {
    value.map_or_else(|| absent.to_owned(), |value| value.to_string())
}

/// Returns "1 message" or "2 messages", for a noun with a regular plural.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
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

/// Returns "replicas on a and b, with a (whole) in the ISR".
pub(crate) fn replicas(partition: &Partition) -> String {
    let members = partition.in_sync.iter();
    let members = members.map(|one| format!("{} ({})", one.disk, in_words(&one.state)));
    format!("replicas on {}, with {} in the ISR", list(&partition.replicas), list(members))
}

/// Spells out a value that can take too many forms for a phrase each, such as an unexpected
/// response. `Some(Refused(UnknownMember))` becomes "refused (unknown member)".
pub(crate) fn in_words(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    spell_group(&mut text.chars().peekable())
}

/// Spells out the input up to the bracket that closes the current group.
fn spell_group(input: &mut Peekable<Chars<'_>>) -> String {
    let mut text = String::new();
    while let Some(next) = input.next() {
        match next {
            ')' | ']' | '}' => break,
            '(' | '[' | '{' => text += &format!("({})", spell_group(input)),
            '"' => text += &spell_string(input),
            // The prefix of a byte string.
            'b' if input.peek() == Some(&'"') => {}
            _ if next.is_alphanumeric() => text += &spell_name(next, input),
            _ => text.push(next),
        }
    }
    if text.is_empty() { "empty".to_owned() } else { text.trim().to_owned() }
}

/// Copies the rest of a string unchanged, in single quotes.
fn spell_string(input: &mut Peekable<Chars<'_>>) -> String {
    let mut text = String::new();
    while let Some(next) = input.next() {
        if next == '"' {
            break;
        }
        text.push(next);
        if next == '\\' {
            text.extend(input.next());
        }
    }
    format!("'{text}'")
}

/// Spells out the name of a type, variant or field, and the values in parentheses after it.
fn spell_name(first: char, input: &mut Peekable<Chars<'_>>) -> String {
    let mut name = first.to_ascii_lowercase().to_string();
    while let Some(next) = input.next_if(|next| next.is_alphanumeric() || *next == '_') {
        if next == '_' || next.is_ascii_uppercase() {
            name.push(' ');
        }
        if next != '_' {
            name.push(next.to_ascii_lowercase());
        }
    }
    if input.next_if_eq(&'(').is_none() {
        return name;
    }
    let values = spell_group(input);
    match name.as_str() {
        "some" | "ok" => values,
        "err" => format!("an error ({values})"),
        _ if values.parse::<u64>().is_ok() => format!("{name} {values}"),
        _ => format!("{name} ({values})"),
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::broker::request::Settlement;
    use sprawl_core::ids::{Offset, PartitionId};
    use sprawl_core::tasks::groups::ClassicError;

    use super::*;

    #[test]
    fn values_are_spelled_without_rust_syntax() {
        assert_eq!(in_words(&Some(ClassicError::UnknownMember)), "unknown member");
        assert_eq!(in_words(&Err::<(), _>(ClassicError::GroupFull)), "an error (group full)");
        let nack = Settlement::Nack { delay: None, dead_letter: true };
        assert_eq!(in_words(&nack), "nack (delay: none, dead letter: true)");
        assert_eq!(in_words(&["Some(a_b", "\")"]), r#"('Some(a_b', '\")')"#);
    }

    #[test]
    fn absent_value_is_replaced_by_words() {
        assert_eq!(optional(Some(Offset(7)), "nothing"), "7");
        assert_eq!(optional(None::<Offset>, "nothing"), "nothing");
    }

    #[test]
    fn only_a_count_of_one_is_singular() {
        let counts = [0, 1, 2].map(|count| counted(count, "message"));
        assert_eq!(counts, ["0 messages", "1 message", "2 messages"]);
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
