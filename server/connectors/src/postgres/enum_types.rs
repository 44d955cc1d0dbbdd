//! Finds the enum labels in the text of a value, also inside arrays, ranges and composite types.

use std::collections::BTreeMap;

use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// The user-defined types that table `$1` uses at any depth, each with its kind and the types of
/// its parts. `to_jsonb` reads a column that version 13 lacks.
const USED_TYPES: &str = "WITH RECURSIVE used (id, kind, parts) AS (\
    SELECT 0::oid, '', ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = $1::oid) \
    UNION SELECT t.oid, t.typtype::text, CASE t.typtype \
        WHEN 'd' THEN ARRAY[t.typbasetype] WHEN 'b' THEN ARRAY[t.typelem] \
        WHEN 'c' THEN ARRAY(SELECT atttypid FROM pg_attribute \
            WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped ORDER BY attnum) \
        ELSE ARRAY(SELECT rngsubtype FROM pg_range r \
            WHERE t.oid IN (rngtypid, (to_jsonb(r) ->> 'rngmultitypid')::oid)) END \
    FROM used JOIN pg_type t ON t.oid = ANY (used.parts) AND t.oid >= 16384) TABLE used";

/// The types of one table that can hold a label, by their object ids.
pub(super) struct EnumTypes(BTreeMap<u32, Structure>);

/// The kind of a type, with the object ids of its parts.
enum Structure {
    Enum,
    Domain(u32),
    Array(u32),
    /// A range or a multirange.
    Range(u32),
    Composite(Vec<u32>),
}

impl EnumTypes {
    pub(super) async fn describe(session: &Session, table: &Table) -> Result<Self, ConnectorError> {
        let mut types = BTreeMap::<u32, Structure>::new();
        for row in session.query(USED_TYPES, &[&table.oid.to_string()]).await? {
            let kind: String = row.try_get(1)?;
            let parts: Vec<u32> = row.try_get(2)?;
            let structure = match (kind.as_str(), parts.first().copied()) {
                ("e", _) => Structure::Enum,
                ("c", _) => Structure::Composite(parts),
                ("d", Some(base)) => Structure::Domain(base),
                ("b", Some(element)) if element != 0 => Structure::Array(element),
                ("r" | "m", Some(bound)) => Structure::Range(bound),
                _ => continue,
            };
            types.insert(row.try_get(0)?, structure);
        }
        if !types.values().any(|structure| matches!(structure, Structure::Enum)) {
            types.clear();
        }
        Ok(Self(types))
    }

    /// Returns the labels in a value, each with the object id of its enum.
    pub(super) fn labels(&self, type_oid: u32, text: &str) -> Vec<(u32, String)> {
        let mut labels = Vec::new();
        if !self.0.contains_key(&type_oid) {
            return labels;
        }
        let mut unread = vec![(type_oid, text.to_owned())];
        while let Some((type_oid, text)) = unread.pop() {
            match self.0.get(&type_oid) {
                None => {}
                Some(Structure::Enum) => labels.push((type_oid, text)),
                Some(Structure::Domain(base)) => unread.push((*base, text)),
                Some(Structure::Array(element)) => {
                    // The bounds of the indexes may precede the first brace.
                    let body = text.split_once('{').unwrap_or_default().1;
                    let items = split(body, "{},", "NULL").into_iter().flatten();
                    unread.extend(items.map(|item| (*element, item)));
                }
                Some(Structure::Range(_)) if text == "empty" => {}
                Some(Structure::Range(bound)) => {
                    let body = text.trim_matches(['{', '}']);
                    let items = split(body, "()[],", "").into_iter().flatten();
                    unread.extend(items.map(|item| (*bound, item)));
                }
                Some(Structure::Composite(fields)) => {
                    let items = split(text.trim_start_matches('('), "),", "");
                    // Otherwise the type has changed, which the fingerprint shows.
                    if items.len() == fields.len() {
                        let typed = fields.iter().zip(items);
                        unread.extend(typed.filter_map(|(field, item)| Some((*field, item?))));
                    }
                }
            }
        }
        labels
    }
}

/// Returns the unescaped item before each delimiter that is outside quotes. An item without quotes
/// is `None` if it is empty or equals `null`.
fn split(text: &str, delimiters: &str, null: &str) -> Vec<Option<String>> {
    let mut items = Vec::new();
    let mut item = String::new();
    let mut is_in_quotes = false;
    let mut has_quotes = false;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let is_doubled_quote = is_in_quotes && character == '"' && characters.peek() == Some(&'"');
        if character == '\\' || is_doubled_quote {
            item.extend(characters.next());
        } else if character == '"' {
            is_in_quotes = !is_in_quotes;
            has_quotes = true;
        } else if !is_in_quotes && delimiters.contains(character) {
            let is_value = has_quotes || (!item.is_empty() && item != null);
            items.push(is_value.then_some(std::mem::take(&mut item)));
            has_quotes = false;
        } else {
            item.push(character);
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_found_at_any_depth() {
        let types = EnumTypes(BTreeMap::from([
            (1, Structure::Enum),
            (2, Structure::Array(1)),
            (3, Structure::Range(1)),
            (4, Structure::Composite(vec![25, 2, 1])),
            (5, Structure::Domain(4)),
        ]));
        let cases: [(u32, &str, &[&str]); 7] = [
            (25, "a", &[]),
            (2, r#"{{a,NULL},{"NULL",""}}"#, &["a", "NULL", ""]),
            (2, r#"[0:0]={"a,\"b"}"#, &["a,\"b"]),
            (3, "empty", &[]),
            (3, r#"{[empty,"a)"),(b},)}"#, &["empty", "a)", "b}"]),
            (5, r#"(text,"{a,""b c""}",)"#, &["a", "b c"]),
            (5, "(,,NULL)", &["NULL"]),
        ];
        for (type_oid, text, expected) in cases {
            let found = types.labels(type_oid, text);
            let labels: Vec<&str> = found.iter().rev().map(|(_, label)| label.as_str()).collect();
            assert_eq!(labels, expected, "{text}");
        }
    }
}
