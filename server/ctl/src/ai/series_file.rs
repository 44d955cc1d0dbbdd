//! Reads a time series from a CSV file with a timestamp and a value per row.

use std::io::Read;

use anyhow::{Context as _, bail, ensure};
use sprawl_core::time::WallTime;

use super::fields;
use crate::input_file::EncodingOption;
use crate::lines::Lines;

/// The maximum number of rows in a file, all of which are held in memory.
const ROWS_MAX: usize = 5_000_000;
/// The maximum length of a line.
const LINE_BYTES_MAX: usize = 4_096;
/// The names by which a header selects the column of the timestamps.
const TIME_NAMES: [&str; 5] = ["timestamp", "time", "datetime", "date", "ts"];

/// One sample of the file.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) line: u64,
    /// The timestamp as the file spells it.
    pub(super) timestamp: String,
    pub(super) time: WallTime,
    pub(super) value: f64,
}

/// Reads all rows in file order.
///
/// # Errors
///
/// Fails if there are no rows, or with the line number of a row that is invalid or ambiguous.
pub(super) fn read(input: impl Read, encoding: EncodingOption) -> anyhow::Result<Vec<Row>> {
    let mut table = Table::default();
    for line in Lines::new(input, encoding) {
        let (number, text) = line?;
        table.add_line(number, &text).with_context(|| format!("line {number}"))?;
    }
    let Table { mut rows, values, .. } = table;
    ensure!(!rows.is_empty(), "there are no rows; expected lines such as 2014-04-10 00:04:00,12.5");
    let mark = values.iter().find_map(|value| fields::decimal_mark(value));
    for (row, value) in rows.iter_mut().zip(&values) {
        row.value = fields::number(value, mark).with_context(|| format!("line {}", row.line))?;
    }
    Ok(rows)
}

/// The lines that have been read so far.
#[derive(Default)]
struct Table {
    splitter: fields::LineSplitter,
    /// The last line of text before the first row, in lower case.
    header: Vec<String>,
    rows: Vec<Row>,
    /// The value of each row. It is parsed once the decimal mark of the file is known.
    values: Vec<String>,
}

impl Table {
    fn add_line(&mut self, line: u64, text: &str) -> anyhow::Result<()> {
        ensure!(text.len() <= LINE_BYTES_MAX, "it is longer than {LINE_BYTES_MAX} bytes");
        if text.trim_start().starts_with('#') {
            return Ok(());
        }
        let cells = self.splitter.split(text)?;
        let names = || cells.iter().map(|cell| cell.to_lowercase());
        if cells.is_empty() || names().eq(self.header.iter().cloned()) {
            return Ok(());
        }
        let is_data = |cell: &String| {
            cell.trim_start_matches(['-', '+', '.']).starts_with(|it: char| it.is_ascii_digit())
        };
        if self.rows.is_empty() && !cells.iter().any(is_data) {
            self.header = names().collect();
            return Ok(());
        }
        let (time_column, value_column) = self.columns(cells.len())?;
        let cell = |column: usize| cells.get(column).cloned().unwrap_or_default();
        let timestamp = cell(time_column);
        ensure!(
            !self.rows.is_empty() || !fields::is_numeric_date(&timestamp),
            "{} may be a date or a Unix time in 1970; write dates as 2014-04-10 00:04:00",
            fields::quote(&timestamp)
        );
        ensure!(self.rows.len() < ROWS_MAX, "the file has more than {ROWS_MAX} rows");
        self.rows.push(Row { line, time: fields::time(&timestamp)?, timestamp, value: 0.0 });
        self.values.push(cell(value_column));
        Ok(())
    }

    /// Returns the columns of the timestamp and the value, for a row with `count` fields.
    fn columns(&self, count: usize) -> anyhow::Result<(usize, usize)> {
        let expected = self.header.len().max(2);
        ensure!(
            count <= expected,
            "found {count} fields, but expected {expected}; use a decimal point, and name the \
             columns timestamp and value if there are others"
        );
        let position = |name: &str| self.header.iter().position(|it| it == name);
        match (TIME_NAMES.into_iter().find_map(position), position("value")) {
            (Some(time), Some(value)) => Ok((time, value)),
            (Some(1), None) | (None, Some(0)) if self.header.len() == 2 => Ok((1, 0)),
            _ if expected == 2 => Ok((0, 1)),
            _ => bail!("there are {expected} columns; name two of them timestamp and value"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<(u64, f64)>, String> {
        let rows = read(text.as_bytes(), EncodingOption::default());
        let rows = rows.map_err(|error| format!("{error:#}"))?;
        Ok(rows.iter().map(|row| (row.time.0, row.value)).collect())
    }

    #[test]
    fn spellings_of_one_series_give_the_same_rows() {
        for text in [
            "timestamp,value\n2014-04-10 00:04:00,1234.5\n2014-04-10 00:09:00,-2\n",
            "\u{feff}2014-04-10T00:04:00Z,1234.5\r\n\r\n2014-04-10T02:09:00+02:00,-2",
            "Log\n\"Time\";\"Load\"\n\"2014-04-10 00:04\";\"1.234,5\"\n;\n2014/04/10 00:09;-2;",
            "sep=,\n# note\n1397088240, \"1,234.5\"\n1397088540000 , -2e0\n",
            "value\ttimestamp\r1234.5\t1397088240000000\r-2\t1397088540000000000\r",
            ",timestamp,host,value\n0,1397088240.0,a,1234.5\n1,1397088540,\"b;c\",-2\n",
            "ts,v\n1397088240,1234.5\nts,v\n1397088540,-2\n",
        ] {
            let expected = vec![(1_397_088_240_000, 1234.5), (1_397_088_540_000, -2.0)];
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn one_number_reveals_the_decimal_mark_of_all() {
        assert_eq!(parse("1;1,234\n2;0,5"), Ok(vec![(1_000, 1.234), (2_000, 0.5)]));
        assert_eq!(parse("1;1,234\n2;0.5"), Ok(vec![(1_000, 1234.0), (2_000, 0.5)]));
    }

    #[test]
    fn bad_rows_are_named_by_line() {
        for (text, cause) in [
            ("timestamp,value\n", "there are no rows"),
            ("timestamp,value\n\n1,2\n2,high\n", "line 4: 'high' is not a finite number"),
            ("1,2\r2,NaN\r", "line 2: 'NaN' is not a finite number"),
            ("1,2\n2,\n", "line 2: the value is missing"),
            ("yesterday,2\n", "line 1: 'yesterday' is not a timestamp"),
            ("01/02/2024 10:00,2\n", "line 1: '01/02/2024 10:00' is not a timestamp"),
            ("1969-12-31,2\n", "line 1: '1969-12-31' is before 1970"),
            ("41739.5,2\n", "line 1: '41739.5' may be a date"),
            ("1,2\n2,3,5\n", "line 2: found 3 fields"),
            ("a,b,c\n1,2,3\n", "line 2: there are 3 columns"),
            ("1;1,234\n", "line 1: the comma in '1,234' may mark"),
            ("1;0,5\n2;0.5\n", "line 2: '0.5' has a decimal point"),
            ("1,\"2\n", "line 1: a quote is not closed"),
        ] {
            assert!(parse(text).is_err_and(|error| error.contains(cause)), "{:?}", parse(text));
        }
    }
}
