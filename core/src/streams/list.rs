//! The elements that `ARRAY_AGG` and `STRING_AGG` collect in a group.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::accumulator::Sign;
use super::document::{Document, DocumentWriter, Part};
use super::expression::{Expr, Operation, WORK_MAX};
use super::plan::Aggregate;
use super::state::invert;
use super::value::{Value, ValueError, key_length};

/// Ends the sort key of an element. No JSON text has it.
const SEPARATOR: char = '\0';

/// A sorted multiset. This is a stored form: add no fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct List {
    is_distinct: bool,
    /// The number of rows that have each [`element`].
    counts: BTreeMap<String, i64>,
}

/// Encodes a value as text that sorts by `order`, and then by the value. The result of a group thus
/// does not depend on the order in which its rows arrive. This is a stored form.
pub(super) fn element(value: &Value, order: &[Cow<'_, Value>]) -> Result<Value, ValueError> {
    const TRUE: Value = Value::Bool(true);
    let keys = order.as_chunks::<3>().0.iter().map(|[key, descends, is_null_first]| {
        (&**key, **descends == TRUE, **is_null_first == TRUE)
    });
    let mut bytes = Vec::new();
    for (key, descends, is_null_first) in keys.chain([(value.plain(), false, false)]) {
        bytes.push(u8::from((*key == Value::Null) != is_null_first));
        let start = bytes.len();
        key.clone().canonical()?.sortable()?.write_key(&mut bytes);
        if descends {
            invert(&mut bytes[start..]);
        }
    }
    let key: String = bytes.into_iter().map(char::from).collect();
    let mut out = DocumentWriter::default();
    value.write_to(&mut out);
    let packed = String::from_utf8(out.pack()).expect("a packed document is UTF-8");
    Ok(Value::Text(format!("{key}{SEPARATOR}{packed}")))
}

/// Returns what tells an element from others of the same sort key, if its tags do.
fn tagged_identity(element: Part<'_>) -> Option<Value> {
    if !element.has_tags() {
        return None;
    }
    Value::of_part(element).ok().filter(Value::is_distinct_by_tags)?.identity().ok()
}

impl List {
    /// Creates the empty list of an aggregate, if it collects one.
    pub(super) fn of(aggregate: &Aggregate) -> Option<Self> {
        let Expr::Typed(Operation::ListElement { is_distinct }, _) = aggregate.argument else {
            return None;
        };
        Some(Self { is_distinct, counts: BTreeMap::new() })
    }

    pub(super) fn update(&mut self, element: &Value, sign: Sign) {
        let Value::Text(element) = element else { return };
        let count = self.counts.entry(element.clone()).or_default();
        *count += sign as i64;
        if *count <= 0 {
            self.counts.remove(element);
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (element, count) in other.counts {
            *self.counts.entry(element).or_default() += count;
        }
    }

    /// Whether the aggregate's ORDER BY places two elements only by the types of their values.
    pub(super) fn has_mixed_order(&self, aggregate: &Aggregate) -> bool {
        // The condition and the value come first. Each sort key then has three operands.
        let sort_keys = aggregate.argument.operands().len().saturating_sub(2) / 3;
        let mut neighbors = self.counts.keys().zip(self.counts.keys().skip(1));
        sort_keys > 0 && neighbors.any(|(one, next)| differ_by_family(one, next, sort_keys))
    }

    /// The JSON array, or NULL if it would be empty. It ends at a size that no result may have and
    /// no function takes, because repeats cost the state nothing.
    pub(super) fn value(&self) -> Value {
        let mut array = DocumentWriter::default();
        let mut previous = None;
        for (element, count) in &self.counts {
            let (key, packed) = element.rsplit_once(SEPARATOR).unwrap_or_default();
            let document = Document::unpack(packed);
            let value = (key, self.is_distinct.then(|| tagged_identity(document.root())));
            let is_new = previous.as_ref() != Some(&value);
            previous = Some(value);
            let repeats = if self.is_distinct { i64::from(is_new) } else { *count };
            for _ in 0..repeats {
                if array.bytes() > WORK_MAX {
                    break;
                }
                let separator = if array.position() == 0 { b'[' } else { b',' };
                array.text().push(separator);
                array.push(document.root());
            }
        }
        if array.position() == 0 {
            return Value::Null;
        }
        array.text().push(b']');
        Value::of_container(array.finish())
    }
}

/// Whether the first difference between two elements is the family of one of their sort keys.
fn differ_by_family(one: &str, other: &str, sort_keys: usize) -> bool {
    let difference = one.chars().zip(other.chars()).take_while(|(own, more)| own == more).count();
    // The byte that tells the family follows the one that places NULL.
    let mut family = 1;
    if sort_keys > 1 && family < difference {
        let bytes: Vec<u8> = one.chars().map_while(|byte| u8::try_from(byte).ok()).collect();
        for _ in 1..sort_keys {
            let Some(length) = bytes.get(family..).and_then(key_length) else { return false };
            family += length + 1;
            if family >= difference {
                break;
            }
        }
    }
    family == difference
}
