//! Splits CSV text (RFC 4180) into rows of fields, and detects its delimiter.

use anyhow::{Context as _, bail, ensure};

/// The delimiters that are detected.
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// A row that is not blank.
#[derive(Debug)]
pub(super) struct Row {
    /// The line on which the row starts.
    pub(super) line: u64,
    pub(super) fields: Vec<String>,
}

/// Splits a text whose lines end with LF.
pub(super) fn split(text: &str, delimiter: Option<char>) -> anyhow::Result<Vec<Row>> {
    // Excel names the delimiter on a line of its own.
    if let Some((first, rest)) = text.split_once('\n')
        && let Some(named) = first.strip_prefix("sep=").and_then(|it| it.parse::<char>().ok())
    {
        return Rows { rest, line: 2, delimiter: delimiter.unwrap_or(named) }.collect();
    }
    match delimiter {
        Some(delimiter) => Rows::new(text, delimiter).collect(),
        None => Rows::new(text, detect(text)?).collect(),
    }
}

/// Chooses the delimiter that splits the first row or, of several, gives all rows the same width.
fn detect(text: &str) -> anyhow::Result<char> {
    let widths = |delimiter: char| {
        Rows::new(text, delimiter).map(|row| row.map_or(0, |row| row.fields.len()))
    };
    let mut candidates = DELIMITERS.to_vec();
    candidates.retain(|delimiter| widths(*delimiter).next() > Some(1));
    if candidates.is_empty() {
        ensure!(
            DELIMITERS.into_iter().flat_map(widths).all(|width| width <= 1),
            "the first row has one field, but later ones have more; remove any title above the \
             header, or give --delimiter"
        );
        return Ok(',');
    }
    if candidates.len() > 1 {
        candidates.retain(|delimiter| widths(*delimiter).min() == widths(*delimiter).max());
    }
    match candidates[..] {
        [delimiter] => Ok(delimiter),
        _ => bail!("the first row has several possible delimiters; choose one with --delimiter"),
    }
}

/// The rows of a text, up to the first error.
struct Rows<'a> {
    rest: &'a str,
    line: u64,
    delimiter: char,
}

impl<'a> Rows<'a> {
    fn new(text: &'a str, delimiter: char) -> Self {
        Self { rest: text, line: 1, delimiter }
    }

    fn fields(&mut self) -> anyhow::Result<Vec<String>> {
        // Concatenated files have a byte order mark on later lines too.
        self.skip('\u{feff}');
        let mut fields = vec![self.field()?];
        while self.skip(self.delimiter) {
            fields.push(self.field()?);
        }
        self.skip('\n');
        self.line += 1;
        Ok(fields)
    }

    /// Reads one field. White space around it is dropped, unless it is within quotes.
    fn field(&mut self) -> anyhow::Result<String> {
        if self.delimiter != ' ' {
            self.rest = self.rest.trim_start_matches(' ');
        }
        if !self.skip('"') {
            return Ok(self.unquoted().to_owned());
        }
        let mut field = String::new();
        loop {
            let (part, rest) = self.rest.split_once('"').context("a quote is not closed")?;
            field += part;
            self.rest = rest;
            if !self.skip('"') {
                break;
            }
            field.push('"');
        }
        self.line += field.matches('\n').count() as u64;
        let following = self.unquoted();
        ensure!(following.is_empty(), "text follows a closing quote; write inner quotes twice");
        Ok(field)
    }

    /// Reads up to the next delimiter or line end.
    fn unquoted(&mut self) -> &'a str {
        let end = self.rest.find([self.delimiter, '\n']).unwrap_or(self.rest.len());
        let (text, rest) = self.rest.split_at(end);
        self.rest = rest;
        text.trim()
    }

    /// Consumes a character if it comes next.
    fn skip(&mut self, character: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(character) else { return false };
        self.rest = rest;
        true
    }
}

impl Iterator for Rows<'_> {
    type Item = anyhow::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let line = self.line;
            match self.fields() {
                Ok(fields) if fields.iter().all(String::is_empty) => {}
                Ok(fields) => return Some(Ok(Row { line, fields })),
                Err(error) => {
                    self.rest = "";
                    return Some(Err(error.context(format!("line {line}"))));
                }
            }
        }
        None
    }
}
