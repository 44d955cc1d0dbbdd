//! Learns which column each value of a message key stands for, where no job or source says so.
//!
//! A tombstone has only its key. Other messages have the same values by name in their payloads.

/// The relation of message keys to a table's key that all observed messages allow.
#[derive(Default)]
pub(super) struct KeyEvidence {
    columns: Vec<String>,
    /// For each key column, the positions in the message key that have always held its value.
    positions: Vec<Vec<usize>>,
}

impl KeyEvidence {
    /// Sets the names of the table's key columns. Other ones void what was observed.
    pub(super) fn set_columns(&mut self, columns: Vec<String>) {
        if self.columns != columns {
            self.positions = vec![(0..columns.len()).collect(); columns.len()];
            self.columns = columns;
        }
    }

    /// Takes a message, as the test whether a key column's value is at a position of its key.
    pub(super) fn observe(&mut self, is_at: impl Fn(usize, usize) -> bool) {
        for (column, positions) in self.positions.iter_mut().enumerate() {
            positions.retain(|position| is_at(column, *position));
        }
    }

    /// Puts the values of a message key in the order of the columns, if only one row can be meant.
    pub(super) fn arrange(&self, key: &[String]) -> Option<Vec<String>> {
        let mut arranged = Vec::new();
        for positions in &self.positions {
            let value = key.get(*positions.first()?)?;
            if positions.iter().any(|position| key.get(*position) != Some(value)) {
                return None;
            }
            arranged.push(value.clone());
        }
        Some(arranged)
    }

    /// Says why [`Self::arrange`] has no answer.
    pub(super) fn obstacle(&self) -> String {
        let problem = match self.positions.iter().position(Vec::is_empty) {
            Some(index) => format!("some message keys lack the value of {:?}", self.columns[index]),
            None => "no message shows the order of the values in its key".to_owned(),
        };
        format!(
            "a tombstone cannot name its row, because {problem}; set key_columns to the columns \
             that the message keys hold, in their order"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_arranged_only_while_the_messages_leave_no_doubt() {
        let texts = |values: [&str; 2]| values.map(str::to_owned).to_vec();
        let mut evidence = KeyEvidence::default();
        evidence.set_columns(texts(["shop", "product"]));
        assert_eq!(evidence.arrange(&texts(["1", "2"])), None);
        assert_eq!(evidence.arrange(&texts(["1", "1"])), Some(texts(["1", "1"])));
        evidence.observe(|column, position| column != position);
        assert_eq!(evidence.arrange(&texts(["1", "2"])), Some(texts(["2", "1"])));
        evidence.observe(|column, _| column == 0);
        assert_eq!(evidence.arrange(&texts(["1", "2"])), None);
        assert!(evidence.obstacle().contains("product"));
    }
}
