//! Prints the rows of a query. Columns keep their order, and numbers their digits.

use std::fmt;

use anyhow::Context as _;
use serde::Deserialize;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::output::{self, Format};

/// The maximum number of columns in a table. The rows of `SELECT *` can all have different ones.
const COLUMNS_MAX: usize = 200;
/// The cell of a column that is null or missing.
const NULL: &str = "NULL";

/// The node's answer to a one-off query or a table lookup.
#[derive(Debug, Deserialize)]
struct RowSet<'a> {
    #[serde(borrow)]
    rows: Vec<&'a RawValue>,
    #[serde(default)]
    truncated: bool,
    #[serde(default)]
    skipped: u64,
    skipped_reason: Option<String>,
    /// The reason why a table's rows are out of date.
    stale: Option<String>,
}

/// The columns of the rows so far, in the order of their first appearance.
#[derive(Debug, Default)]
struct Columns {
    names: Vec<String>,
    has_omitted: bool,
}

/// Prints rows as they arrive, and the header again whenever a row adds a column.
#[derive(Debug, Default)]
pub(crate) struct LiveTable {
    columns: Columns,
    widths: Vec<usize>,
}

/// Prints an answer of the kind `rows`: as a table, or as one JSON object per row. Returns whether
/// it is whole and current. An answer that ends at the `limit` that the user gave is whole.
pub(crate) fn print(body: &[u8], limit: Option<u32>, format: Format) -> anyhow::Result<bool> {
    let set: RowSet<'_> = serde_json::from_slice(body).context("the node sent invalid rows")?;
    let mut columns = Columns::default();
    match format {
        Format::Json => set.rows.iter().try_for_each(|row| output::line(&one_line(row)))?,
        Format::Text => {
            let rows = set.rows.iter().map(|row| columns.cells(row));
            let mut rows = rows.collect::<anyhow::Result<Vec<_>>>()?;
            rows.iter_mut().for_each(|row| row.resize(columns.names.len(), NULL.to_owned()));
            let count = rows.len();
            if count > 0 {
                rows.insert(0, columns.names.clone());
            }
            output::table(&rows)?;
            output::line(&format!("({count} {})", if count == 1 { "row" } else { "rows" }))?;
        }
    }
    if let Some(notice) = &set.stale {
        output::warn(notice);
    }
    let is_cut = set.truncated && limit.is_none_or(|limit| set.rows.len() < limit as usize);
    if is_cut {
        output::warn("the result is incomplete, because it reached a limit; narrow the query");
    }
    if set.skipped > 0 {
        warn_skipped(set.skipped, set.skipped_reason);
    }
    Ok(!is_cut && set.skipped == 0 && set.stale.is_none() && !columns.has_omitted)
}

/// Reports the number of rows that a query could not decode or compute.
pub(crate) fn warn_skipped(count: u64, first_reason: Option<String>) {
    let first = first_reason.map(|why| format!("; the first: {why}")).unwrap_or_default();
    output::warn(&format!("rows skipped because of an error: {count}{first}"));
}

impl LiveTable {
    /// Returns whether a column was left out.
    pub(crate) fn has_omitted_columns(&self) -> bool {
        self.columns.has_omitted
    }

    /// Prints a row. Returns `false` if the reader has closed the pipe.
    pub(crate) fn print(&mut self, row: &RawValue, format: Format) -> anyhow::Result<bool> {
        if format == Format::Json {
            return output::write(one_line(row).as_bytes());
        }
        let cells = self.columns.cells(row)?;
        let mut rows = vec![cells];
        if self.widths.len() < self.columns.names.len() {
            rows.insert(0, self.columns.names.clone());
        }
        output::write(output::continue_table(&rows, &mut self.widths).join("\n").as_bytes())
    }
}

impl Columns {
    /// Returns one cell for each column, after adding the new columns of the row.
    fn cells(&mut self, row: &RawValue) -> anyhow::Result<Vec<String>> {
        let fields = row.deserialize_map(FieldsInOrder).context("the node sent an invalid row")?;
        let mut cells = vec![NULL.to_owned(); self.names.len()];
        for (name, value) in fields {
            match self.names.iter().position(|known| *known == name) {
                Some(column) => cells[column] = cell(value),
                None if self.names.len() < COLUMNS_MAX => {
                    self.names.push(name);
                    cells.push(cell(value));
                }
                None if self.has_omitted => {}
                None => {
                    self.has_omitted = true;
                    output::warn(&format!("showing {COLUMNS_MAX} columns; --output json has all"));
                }
            }
        }
        Ok(cells)
    }
}

fn cell(value: &RawValue) -> String {
    match value.get() {
        "null" => NULL.to_owned(),
        json => serde_json::from_str(json).unwrap_or_else(|_| one_line(value)),
    }
}

/// Returns JSON text without line breaks, which can only be white space in it.
fn one_line(value: &RawValue) -> String {
    value.get().replace(['\n', '\r'], " ")
}

/// Reads the fields of an object in their order, which a `serde_json::Map` would lose.
struct FieldsInOrder;

impl<'de> Visitor<'de> for FieldsInOrder {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_keep_their_order_and_numbers_their_digits() {
        let mut columns = Columns::default();
        let mut cells = |json| {
            columns.cells(serde_json::from_str(json).expect("valid JSON")).expect("an object")
        };
        assert_eq!(cells(r#"{"z":1.10,"a":"x\"y"}"#), ["1.10", "x\"y"]);
        assert_eq!(cells(r#"{"m":[1,"2"],"z":null}"#), [NULL, NULL, r#"[1,"2"]"#]);
        assert_eq!(columns.names, ["z", "a", "m"]);
    }
}
