//! Finds names in the text of events. Checkers and clients describe events in free text, so the
//! filters work for any workload without its help.

/// Whether `text` has `name` as a whole word.
pub(super) fn has_word(text: &str, name: &str) -> bool {
    rests(text, name).any(|rest| !rest.trim_start_matches(['-', '.']).starts_with(is_word_char))
}

/// Whether `text` has `name`, or a name that extends it after a hyphen: the publisher `c1` sends
/// the message `c1-7-0`.
pub(super) fn has_name(text: &str, name: &str) -> bool {
    rests(text, name).any(|rest| !rest.starts_with(is_word_char))
}

/// Splits a text into words, which may contain hyphens and dots.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c| !is_word_char(c) && c != '-' && c != '.');
    words.map(|word| word.trim_matches(['-', '.'])).filter(|word| !word.is_empty())
}

/// Returns the text after each occurrence of `name` that begins a word.
fn rests<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let starts = text.match_indices(name).map(|(at, _)| at);
    starts.filter(move |&at| ends_word(&text[..at])).map(move |at| &text[at + name.len()..])
}

fn ends_word(before: &str) -> bool {
    // In an encoded record, an id follows an escaped length.
    let is_escape = matches!(before.as_bytes(), [.., b'\\', b'x', _, _] | [.., b'\\', _]);
    is_escape || !before.ends_with(|c| is_word_char(c) || c == '-' || c == '.')
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_whole_words_and_their_extensions() {
        assert!(has_name("machine 2: c1-7-0 at 0/3", "c1"));
        assert!(has_name(r#"b"\x06c1-7-0\0""#, "c1-7-0"));
        assert!(!has_name("c12-7-0 abc1 x-c1", "c1"));
        assert!(has_word("'orders', led by machine 1.", "machine 1"));
        assert!(!has_word("orders.eu _dead.orders orders-2", "orders"));
        assert_eq!(Vec::from_iter(words("c1-7 in 'a.b'.")), ["c1-7", "in", "a.b"]);
    }
}
