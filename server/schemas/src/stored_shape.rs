//! The stored form of a shape. Fields can share a type, so a tree could have exponential size.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::notation::Notation;
use crate::shape::Shape;

/// One type of a list, which refers to earlier ones by their index. The last is the whole value.
#[derive(Serialize, Deserialize)]
enum Node {
    Value(Notation),
    Array(usize),
    Map(usize),
    Record(BTreeMap<String, usize>),
}

#[derive(Default)]
struct Nodes {
    list: Vec<Node>,
    indexes: BTreeMap<*const Shape, usize>,
}

impl Shape {
    /// Encodes the shape as JSON.
    pub fn to_stored(&self) -> Vec<u8> {
        let mut nodes = Nodes::default();
        nodes.add(self);
        serde_json::to_vec(&nodes.list).expect("writing to memory does not fail")
    }

    /// Reverses [`Self::to_stored`]. Returns `None` for any other bytes.
    pub fn from_stored(bytes: &[u8]) -> Option<Arc<Self>> {
        let mut shapes: Vec<Arc<Self>> = Vec::new();
        for node in serde_json::from_slice::<Vec<Node>>(bytes).ok()? {
            let earlier = |index: usize| shapes.get(index).cloned();
            let shape = match node {
                Node::Value(notation) => Self::Value(notation),
                Node::Array(item) => Self::Array(earlier(item)?),
                Node::Map(value) => Self::Map(earlier(value)?),
                Node::Record(fields) => {
                    let named = |(name, index)| Some((name, earlier(index)?));
                    Self::Record(fields.into_iter().map(named).collect::<Option<_>>()?)
                }
            };
            shapes.push(Arc::new(shape));
        }
        shapes.pop()
    }
}

impl Nodes {
    /// Returns the index of a shape, and adds it if it is new.
    fn add(&mut self, shape: &Shape) -> usize {
        let address = std::ptr::from_ref(shape);
        if let Some(index) = self.indexes.get(&address) {
            return *index;
        }
        let node = match shape {
            Shape::Value(notation) => Node::Value(*notation),
            Shape::Array(item) => Node::Array(self.add(item)),
            Shape::Map(value) => Node::Map(self.add(value)),
            Shape::Record(fields) => Node::Record(
                fields.iter().map(|(name, field)| (name.clone(), self.add(field))).collect(),
            ),
        };
        self.indexes.insert(address, self.list.len());
        self.list.push(node);
        self.list.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notation::TimeUnit;

    #[test]
    fn shared_type_is_stored_once() {
        let time = Arc::new(Shape::Value(Notation::TimeOfDay(TimeUnit::Micros)));
        let fields = [("a", Arc::clone(&time)), ("b", Arc::new(Shape::Array(time)))];
        let shape = Shape::Record(fields.map(|(name, one)| (name.to_owned(), one)).into());
        let stored = r#"[{"Value":{"TimeOfDay":"Micros"}},{"Array":0},{"Record":{"a":0,"b":1}}]"#;
        assert_eq!(shape.to_stored(), stored.as_bytes());
        let read = Shape::from_stored(stored.as_bytes()).expect("a stored shape");
        assert_eq!(read.member("b"), shape.member("b"));
    }

    #[test]
    fn type_cannot_refer_to_itself() {
        assert_eq!(Shape::from_stored(br#"[{"Array":0}]"#), None);
    }
}
