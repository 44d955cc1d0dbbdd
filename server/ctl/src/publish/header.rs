//! Checks the header of a CSV file, and gives each column a name of its own.

use std::collections::BTreeSet;

use anyhow::ensure;

use super::numbers::is_number;
use crate::csv_rows::Row;
use crate::output;

/// Fails if the first row seems to be a title or data, which would otherwise be lost.
pub(super) fn check(header: &Row, rows: &[Row]) -> anyhow::Result<()> {
    let line = header.line;
    let names: Vec<&str> = header.fields.iter().map(|field| field.text.as_str()).collect();
    let named = names.iter().filter(|name| !name.is_empty()).count();
    // An index column has no name either, but comes first.
    let after_index = names.iter().enumerate().skip_while(|(_, name)| name.is_empty());
    let unnamed = after_index.filter(|(at, name)| name.is_empty() && has_values(rows, *at)).count();
    ensure!(
        unnamed < named,
        "line {line} names few of the columns, so it seems to be a title; remove it, or give \
         --has-header"
    );

    let Some(number) = names.iter().find(|name| is_number(name)) else { return Ok(()) };
    ensure!(
        differs_from_data(&names, rows),
        "line {line} has the number {number}, so it may be data; give --has-header if it is the \
         header, or name the columns with --columns"
    );
    output::warn(&format!("line {line} is read as the header; if it is data, give --columns"));
    Ok(())
}

/// Whether a row with numbers shows that it is a header.
fn differs_from_data(names: &[&str], rows: &[Row]) -> bool {
    let is_year = |text: &str| matches!(text.parse::<u16>(), Ok(1800..=2200));
    let mut columns = names.iter().enumerate().filter(|(at, _)| has_values(rows, *at));
    let has_label = columns.any(|(at, name)| {
        let is_word = name.starts_with(char::is_alphabetic);
        (is_word && values(rows, at).all(is_number))
            || (is_year(name) && !values(rows, at).any(is_year))
    });
    // Months, hours and the positions that pandas writes count up.
    let numbers: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
    let counts_up = numbers.windows(2).all(|pair| pair[1].checked_sub(pair[0]) == Some(1));
    has_label || (counts_up && (numbers.len() > 2 || numbers == [0, 1]))
}

/// Returns the position and the name of each column that has a name or a value.
pub(super) fn columns(names: &[String], rows: &[Row]) -> Vec<(usize, String)> {
    let mut taken: BTreeSet<String> = names.iter().cloned().collect();
    let mut seen = BTreeSet::new();
    let mut columns = Vec::new();
    for (at, name) in names.iter().enumerate() {
        if name.is_empty() && !has_values(rows, at) {
            // Spreadsheets pad their rows with empty fields.
            continue;
        }
        if !name.is_empty() && seen.insert(name) {
            columns.push((at, name.clone()));
            continue;
        }
        let stem = if name.is_empty() { "column" } else { name.as_str() };
        let mut number = if name.is_empty() { at + 1 } else { 2 };
        while !taken.insert(format!("{stem}_{number}")) {
            number += 1;
        }
        columns.push((at, format!("{stem}_{number}")));
    }
    columns
}

fn has_values(rows: &[Row], at: usize) -> bool {
    values(rows, at).next().is_some()
}

/// The fields of a column that are not empty.
fn values(rows: &[Row], at: usize) -> impl Iterator<Item = &str> {
    let fields = rows.iter().filter_map(move |row| row.fields.get(at));
    fields.map(|field| field.text.as_str()).filter(|text| !text.is_empty())
}
