//! A parsed JSON message. It borrows its strings, and an object takes a fraction of the memory
//! that it takes in a `serde_json::Value`.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Number;

use crate::error::Violation;
use crate::limits::MESSAGE_DEPTH_MAX;

pub(crate) enum Item<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    String(Cow<'a, str>),
    Array(Box<[Item<'a>]>),
    /// Sorted by name.
    Object(Box<[Member<'a>]>),
}

pub(crate) type Member<'a> = (Cow<'a, str>, Item<'a>);

impl<'a> Item<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, Violation> {
        let mut input = serde_json::Deserializer::from_str(text);
        let item = Level(0).deserialize(&mut input);
        item.and_then(|item| input.end().map(|()| item))
            .map_err(|error| Violation::new(format_args!("invalid JSON: {error}")))
    }

    pub(super) fn member(&self, name: &str) -> Option<&Self> {
        let Self::Object(members) = self else {
            return None;
        };
        let index = members.binary_search_by(|(key, _)| (**key).cmp(name)).ok()?;
        Some(&members[index].1)
    }
}

/// Parses a value that is nested in this many arrays and objects.
#[derive(Clone, Copy)]
struct Level(usize);

impl Level {
    fn inner<E: de::Error>(self) -> Result<Self, E> {
        if self.0 == MESSAGE_DEPTH_MAX {
            return Err(E::custom(Violation::too_deep()));
        }
        Ok(Self(self.0 + 1))
    }
}

impl<'a> DeserializeSeed<'a> for Level {
    type Value = Item<'a>;

    fn deserialize<D: Deserializer<'a>>(self, input: D) -> Result<Item<'a>, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'a> Visitor<'a> for Level {
    type Value = Item<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Item<'a>, E> {
        Ok(Item::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Item<'a>, E> {
        Ok(Item::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Item<'a>, E> {
        Ok(Item::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Item<'a>, E> {
        Ok(Item::Number(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Item<'a>, E> {
        let number = Number::from_f64(value).ok_or_else(|| E::custom("number out of range"));
        number.map(Item::Number)
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Item<'a>, E> {
        Ok(Item::String(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Item<'a>, E> {
        Ok(Item::String(text.to_owned().into()))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut input: A) -> Result<Item<'a>, A::Error> {
        let inner = self.inner()?;
        let mut items = Vec::new();
        while let Some(item) = input.next_element_seed(inner)? {
            items.push(item);
        }
        Ok(Item::Array(items.into()))
    }

    fn visit_map<A: MapAccess<'a>>(self, mut input: A) -> Result<Item<'a>, A::Error> {
        let inner = self.inner()?;
        let mut members: Vec<Member<'a>> = Vec::new();
        while let Some((Item::String(name), item)) = input.next_entry_seed(inner, inner)? {
            members.push((name, item));
        }
        members.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        // Parsers disagree on which duplicate wins, so a consumer could see an unchecked value.
        if let Some(pair) = members.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(de::Error::custom(format_args!("duplicate property {:?}", pair[0].0)));
        }
        Ok(Item::Object(members.into()))
    }
}
