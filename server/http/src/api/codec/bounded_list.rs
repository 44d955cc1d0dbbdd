//! JSON arrays whose memory is bounded while they are parsed.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The first `MAX + 1` items of an array. The rest is skipped, so the caller must reject a list
/// that is longer than `MAX`.
pub(crate) struct BoundedList<T, const MAX: usize>(pub(crate) Vec<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for BoundedList<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<T, MAX> {
    type Value = BoundedList<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Self::Value, A::Error> {
        read(list, MAX).map(BoundedList)
    }
}

/// Reads the first `max + 1` items of an array, and skips the rest.
pub(crate) fn read<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    mut list: A,
    max: usize,
) -> Result<Vec<T>, A::Error> {
    let mut items = Vec::new();
    while let Some(item) = list.next_element()? {
        items.push(item);
        if items.len() > max {
            IgnoredAny.visit_seq(list)?;
            break;
        }
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_one_item_beyond_its_limit() {
        let parse = |text| serde_json::from_str::<BoundedList<u8, 2>>(text).map(|list| list.0).ok();
        assert_eq!(parse("[1,2]"), Some(vec![1, 2]));
        assert_eq!(parse("[1,2,3]"), Some(vec![1, 2, 3]));
        assert_eq!(parse("[1,2,3,4,{\"a\":[5]}]"), Some(vec![1, 2, 3]));
        assert_eq!(parse("[1,2,3,4"), None);
    }
}
