//! Finds the delimiter of a CSV file, and whether it has quoted fields.

use anyhow::{bail, ensure};

use crate::csv_rows::{Row, Splitter};
use crate::output;

/// The delimiters that are detected.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// Returns the delimiter and the rows of a text. It detects what the user has not given.
pub(super) fn split(
    text: &str,
    delimiter: Option<char>,
    has_quotes: Option<bool>,
) -> anyhow::Result<(char, Vec<Row>)> {
    // Excel names the delimiter on a line of its own. Its line end stays, for the line numbers.
    let (first, rest) = text.split_at(text.find('\n').unwrap_or(0));
    let named = first.strip_prefix("sep=").and_then(|it| it.parse::<char>().ok());
    let text = if named.is_some() { rest } else { text };
    let delimiter = match delimiter.or(named) {
        Some(delimiter) => delimiter,
        None => detect(text, has_quotes)?,
    };
    let rows = match has_quotes {
        None if delimiter == '\t' => tab_separated(text)?,
        Some(_) | None => Splitter::new(delimiter, has_quotes.unwrap_or(true)).split(text)?,
    };
    Ok((delimiter, rows))
}

/// Chooses the delimiter that splits the first row or, of several, gives all rows the same width.
fn detect(text: &str, has_quotes: Option<bool>) -> anyhow::Result<char> {
    let splitter = |delimiter: char| Splitter::new(delimiter, has_quotes.unwrap_or(true));
    // A stray quote must not hide the tabs.
    let rows = |delimiter: char| match splitter(delimiter).split(text) {
        Err(_) if delimiter == '\t' => Splitter::new(delimiter, false).split(text),
        rows => rows,
    };
    let mut candidates = DELIMITERS.to_vec();
    candidates.retain(|it| splitter(*it).first_row(text).is_ok_and(|fields| fields.len() > 1));
    if candidates.is_empty() {
        let mut all_rows = DELIMITERS.into_iter().flat_map(|it| rows(it).unwrap_or_default());
        ensure!(
            all_rows.all(|row| row.fields.len() == 1),
            "the first row has one field, but later ones have more; remove any title above the \
             header, or give --delimiter"
        );
        return Ok(',');
    }
    if candidates.len() > 1 {
        candidates.retain(|delimiter| rows(*delimiter).is_ok_and(|rows| have_one_width(&rows)));
    }
    match candidates[..] {
        [delimiter] => Ok(delimiter),
        _ => bail!("the first row has several possible delimiters; choose one with --delimiter"),
    }
}

/// Splits a file with tabs. Spreadsheets quote its fields as in CSV, but most other programs write
/// a quotation mark like any character.
fn tab_separated(text: &str) -> anyhow::Result<Vec<Row>> {
    let quoted = Splitter::new('\t', true).split(text);
    let may_hold_rows = |row: &&Row| {
        row.fields.iter().any(|field| field.text.contains('\n') && field.text.contains('\t'))
    };
    let doubtful_line = quoted.iter().flatten().find(may_hold_rows).map(|row| row.line);
    if doubtful_line.is_none() && quoted.as_ref().is_ok_and(|rows| have_one_width(rows)) {
        return quoted;
    }
    let plain = Splitter::new('\t', false).split(text)?;
    let mut names = plain.iter().take(1).flat_map(|row| &row.fields);
    if have_one_width(&plain) && !names.any(|name| name.text.starts_with('"')) {
        if let Some(line) = doubtful_line {
            output::warn(&format!(
                "each line is a whole row, so the quotation mark on line {line} is read as text; \
                 if it starts a field of several lines, give --quotes true"
            ));
        }
        return Ok(plain);
    }
    if let Some(line) = doubtful_line {
        bail!(
            "line {line}: the quotes enclose tabs and line ends; give --quotes true if that is one \
             field, or --quotes false if the quotation marks are text"
        );
    }
    quoted
}

fn have_one_width(rows: &[Row]) -> bool {
    rows.windows(2).all(|pair| pair[0].fields.len() == pair[1].fields.len())
}
