//! Tags as clients see them, in JSON and in the headers of a message.
//!
//! A value with a branch is wrapped: `{"@branch":"bytes","@value":"AQI="}`. A user's object can
//! have the same members, so a message has wrappers only if [`BRANCH_HEADER`] says so. That header
//! names the second member, for which the writer chooses a name that the row does not use.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::{Document, DocumentWriter, Part, Tag, write_one_line};

/// The member that names the branch of an Avro union.
pub const BRANCH: &str = "@branch";
/// The member beside it that holds the value, unless that is a record.
pub const BRANCH_VALUE: &str = "@value";
/// Names the member that holds the value in the wrappers of a payload.
pub const BRANCH_HEADER: &str = "sprawl-branch-value";
/// Lists the fields whose `null` is a JSON value instead of SQL `NULL`, as a JSON array.
pub const JSON_NULLS_HEADER: &str = "postgres-json-nulls";

/// The headers of a message.
pub(crate) type Headers = Vec<(String, Option<Bytes>)>;

impl<'a> Part<'a> {
    /// Returns the JSON with a wrapper around each value that has a branch.
    #[must_use]
    pub fn explicit_json(self) -> Cow<'a, str> {
        self.wrapped(BRANCH_VALUE)
    }

    /// Returns the payload and the headers of a message with this row.
    pub(in crate::streams) fn to_message(self) -> (Bytes, Headers) {
        let mut headers = Headers::new();
        let members: Vec<(String, Self)> = self.members().unwrap_or_default();
        let nulls = members.iter().filter(|(_, value)| value.tag() == Some(&Tag::JsonNull));
        let names: Vec<&String> = nulls.map(|(name, _)| name).collect();
        if !names.is_empty() {
            let list = serde_json::to_vec(&names).expect("writing to memory does not fail");
            headers.push((JSON_NULLS_HEADER.to_owned(), Some(list.into())));
        }
        let member = unused_value_member(self.json());
        let payload = self.wrapped(&member).into_owned();
        if self.branches().next().is_some() {
            headers.push((BRANCH_HEADER.to_owned(), Some(member.into())));
        }
        (payload.into(), headers)
    }

    fn branches(self) -> impl Iterator<Item = (usize, &'a str)> {
        self.tags().filter_map(|(position, tag)| match tag {
            Tag::Branch(name) => Some((position, name.as_str())),
            Tag::JsonNull => None,
        })
    }

    fn wrapped(self, value_member: &str) -> Cow<'a, str> {
        let json = self.json();
        // The texts to insert, with their positions.
        let mut insertions = Vec::new();
        for (start, name) in self.branches() {
            let Some(length) = value_length(&json[start..]) else { continue };
            let name = serde_json::Value::from(name);
            insertions.push((start, format!(r#"{{"{BRANCH}":{name},"{value_member}":"#)));
            insertions.push((start + length, "}".to_owned()));
        }
        if insertions.is_empty() {
            return json.into();
        }
        insertions.sort_by_key(|(position, _)| *position);
        let mut out = String::new();
        let mut copied = 0;
        for (position, text) in insertions {
            out.push_str(&json[copied..position]);
            out.push_str(&text);
            copied = position;
        }
        (out + &json[copied..]).into()
    }
}

impl<'a> Document<'a> {
    /// Like [`Part::explicit_json`], but copies no JSON that has no tags.
    #[must_use]
    pub fn into_explicit_json(self) -> Cow<'a, str> {
        if self.tags.is_empty() {
            return self.json;
        }
        self.root().explicit_json().into_owned().into()
    }

    /// Turns the wrappers of a JSON payload into tags. Returns `None` if it has no wrappers, which
    /// is the case without [`BRANCH_HEADER`].
    #[must_use]
    pub fn of_wrappers(payload: &[u8], headers: &[(String, Option<Bytes>)]) -> Option<Self> {
        let member = str::from_utf8(header(headers, BRANCH_HEADER)?).ok()?;
        unwrapped(str::from_utf8(payload).ok()?, member)
    }

    /// Reads a payload of text, with the tags of any wrappers.
    pub(crate) fn of_payload(text: &'a str, headers: &[(String, Option<Bytes>)]) -> Self {
        Self::of_wrappers(text.as_bytes(), headers).unwrap_or_else(|| Self::plain(text))
    }

    /// Tags the fields that [`JSON_NULLS_HEADER`] lists, if they are `null`.
    pub(in crate::streams) fn with_json_nulls(self, headers: &[(String, Option<Bytes>)]) -> Self {
        let Some(list) = header(headers, JSON_NULLS_HEADER) else { return self };
        let Ok(names) = serde_json::from_slice::<BTreeSet<String>>(list) else { return self };
        let Ok(members) = self.root().members::<Vec<_>>() else { return self };
        let mut out = DocumentWriter::with_capacity(self.json.len());
        out.text().push(b'{');
        for (index, (name, value)) in members.into_iter().enumerate() {
            out.text().extend((index > 0).then_some(b','));
            serde_json::to_writer(out.text(), &name).expect("writing to memory does not fail");
            out.text().push(b':');
            if value.json() == "null" && !value.has_tags() && names.contains(&name) {
                out.tag(out.position(), Tag::JsonNull);
            }
            out.push(value);
        }
        out.text().push(b'}');
        out.finish()
    }
}

fn header<'a>(headers: &'a [(String, Option<Bytes>)], wanted: &str) -> Option<&'a [u8]> {
    headers.iter().find(|(name, _)| name == wanted)?.1.as_deref()
}

/// Returns the first of `@value`, `@value2`, `@value3` and so on that no string of `json` is.
fn unused_value_member(json: &str) -> String {
    let starts = json.match_indices(BRANCH_VALUE).map(|(position, _)| &json[position..]);
    let numbered = |rest: &str| {
        let digits = rest[BRANCH_VALUE.len()..].bytes().take_while(u8::is_ascii_digit).count();
        BRANCH_VALUE.len() + digits
    };
    let used: BTreeSet<&str> = starts.map(|rest| &rest[..numbered(rest)]).collect();
    let mut member = BRANCH_VALUE.to_owned();
    let mut number = 1;
    while used.contains(member.as_str()) {
        number += 1;
        member = format!("{BRANCH_VALUE}{number}");
    }
    member
}

/// Reverses [`Part::wrapped`] in one pass. Returns `None` if the text is not what that writes.
fn unwrapped(json: &str, value_member: &str) -> Option<Document<'static>> {
    let number = value_member.strip_prefix(BRANCH_VALUE)?;
    if !number.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    serde_json::from_str::<IgnoredAny>(json).ok()?;
    let wrapper_start = format!(r#"{{"{BRANCH}":"#);
    let value_start = format!(r#","{value_member}":"#);
    let mut out = DocumentWriter::with_capacity(json.len());
    // For each object or array that is open, whether it is a wrapper.
    let mut open = Vec::new();
    let mut rest = json;
    while let Some(first) = rest.chars().next() {
        if let Some(named) = rest.strip_prefix(&wrapper_start).filter(|one| one.starts_with('"'))
            && let (name, after) = named.split_at(value_length(named)?)
            && let Some(value) = after.strip_prefix(&value_start)
        {
            // A union cannot be a branch of a union.
            if open.last() == Some(&true) {
                return None;
            }
            out.tag(out.position(), Tag::Branch(serde_json::from_str(name).ok()?));
            open.push(true);
            rest = value.trim_start();
            continue;
        }
        let length = if first == '"' { value_length(rest)? } else { first.len_utf8() };
        let (token, after) = rest.split_at(length);
        rest = after;
        let is_wrapper = match first {
            '{' | '[' => {
                open.push(false);
                false
            }
            '}' | ']' => open.pop()?,
            ',' if open.last() == Some(&true) => return None,
            _ => false,
        };
        if !is_wrapper {
            write_one_line(token, out.text());
        }
    }
    Some(out.finish())
}

/// Returns the length of the JSON value with which a text starts.
fn value_length(text: &str) -> Option<usize> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    Some(values.byte_offset())
}
