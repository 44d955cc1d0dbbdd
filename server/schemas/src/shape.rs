//! The places of notations in a nested value, such as a time in the `after` record of a change.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::notation::Notation;

/// The depth to which nested values are searched for notations.
const DEPTH_MAX: usize = 16;

/// The notations in a type. A type without any has no shape.
#[derive(Debug)]
pub enum Shape {
    /// The value itself has one.
    Value(Notation),
    /// The items of an array have some.
    Array(Arc<Shape>),
    /// The values of a map have some.
    Map(Arc<Shape>),
    /// These fields have some.
    Record(BTreeMap<String, Arc<Shape>>),
}

impl Shape {
    /// Returns the notation of the value, or of the items of an array.
    pub fn notation(&self) -> Option<Notation> {
        match self {
            Self::Value(notation) => Some(*notation),
            Self::Array(item) => item.notation(),
            Self::Map(_) | Self::Record(_) => None,
        }
    }

    /// Returns the shape of a record's field, or of a map's value.
    pub fn member(&self, name: &str) -> Option<&Arc<Self>> {
        match self {
            Self::Map(value) => Some(value),
            Self::Record(fields) => fields.get(name),
            Self::Value(_) | Self::Array(_) => None,
        }
    }

    /// Returns the shape of an array's items.
    pub fn item(&self) -> Option<&Arc<Self>> {
        if let Self::Array(item) = self { Some(item) } else { None }
    }

    pub(crate) fn of_record(fields: BTreeMap<String, Arc<Self>>) -> Option<Self> {
        (!fields.is_empty()).then_some(Self::Record(fields))
    }
}

/// A record equals only itself. Its fields can share types, so comparing all that they hold could
/// take exponential time.
impl PartialEq for Shape {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Value(own), Self::Value(other)) => own == other,
            (Self::Array(own), Self::Array(other)) | (Self::Map(own), Self::Map(other)) => {
                own == other
            }
            _ => std::ptr::eq(self, other),
        }
    }
}

impl Eq for Shape {}

/// The shapes of a schema's types. Each is computed once, so the work is linear in the schema.
pub(crate) struct Shapes<K> {
    known: BTreeMap<K, Option<Arc<Shape>>>,
    depth: usize,
}

impl<K: Copy + Ord> Shapes<K> {
    pub(crate) fn new() -> Self {
        Self { known: BTreeMap::new(), depth: 0 }
    }

    /// Returns the shape of a type. One that contains itself has no shape at that place.
    pub(crate) fn of(
        &mut self,
        key: K,
        compute: impl FnOnce(&mut Self) -> Option<Shape>,
    ) -> Option<Arc<Shape>> {
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        if self.depth == DEPTH_MAX {
            return None;
        }
        self.known.insert(key, None);
        self.depth += 1;
        let shape = compute(self).map(Arc::new);
        self.depth -= 1;
        self.known.insert(key, shape.clone());
        shape
    }
}
