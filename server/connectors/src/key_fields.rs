//! The relation between the keys of a topic's messages and the fields of their payloads.
//!
//! A key holds values without names: one as its text, and several as a JSON array. A tombstone has
//! nothing else, so a sink needs the names to find its row.

/// The fields that make up the message keys of a job or a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFields {
    /// For each value of the key, the fields that hold it. A job may select it twice, or never.
    pub parts: Vec<Vec<String>>,
    /// The fields that hold the text of the whole key.
    pub whole: Vec<String>,
    /// Whether the rows follow the updates and deletes of a table.
    pub follows_changes: bool,
}

impl KeyFields {
    /// Returns whether a field holds the key or one of its values.
    pub fn contains(&self, field: &str) -> bool {
        self.parts.iter().flatten().chain(&self.whole).any(|name| name == field)
    }

    /// Returns the index in `columns` of each value of the key, if they match one to one.
    pub fn order(&self, columns: &[&str]) -> Option<Vec<usize>> {
        let find = |fields: &Vec<String>| {
            columns.iter().position(|column| fields.iter().any(|field| field == column))
        };
        if columns.len() == 1 && find(&self.whole).is_some() {
            return Some(vec![0]);
        }
        let order: Vec<usize> = self.parts.iter().map(find).collect::<Option<_>>()?;
        let is_complete = (0..columns.len()).all(|index| order.contains(&index));
        (is_complete && order.len() == columns.len()).then_some(order)
    }

    /// Lists the values of the key, for an error.
    pub fn describe(&self) -> String {
        let names = self.parts.iter().map(|fields| match fields.first() {
            Some(name) => format!("{name:?}"),
            None => "a value that is not selected".to_owned(),
        });
        names.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::KeyFields;

    #[test]
    fn columns_must_match_the_values_one_to_one() {
        let key = KeyFields {
            parts: vec![vec!["product".to_owned()], vec!["shop".to_owned(), "site".to_owned()]],
            whole: vec!["text".to_owned()],
            follows_changes: true,
        };
        assert_eq!(key.order(&["shop", "product"]), Some(vec![1, 0]));
        assert_eq!(key.order(&["product", "site"]), Some(vec![0, 1]));
        assert_eq!(key.order(&["text"]), Some(vec![0]));
        assert_eq!(key.order(&["shop"]), None);
        assert_eq!(key.order(&["shop", "site"]), None);
        assert_eq!(key.order(&["shop", "product", "day"]), None);
    }
}
