//! Splits CSV text (RFC 4180) into rows of fields.

use std::io::{Cursor, SeekFrom};

use anyhow::{Context as _, ensure};
use csv::{Position, Reader, ReaderBuilder, StringRecord, Terminator};

/// Takes the place of a delimiter that has more than one byte.
const UNIT_SEPARATOR: char = '\u{1f}';

/// A row that is not blank.
#[derive(Debug)]
pub(crate) struct Row {
    /// The line on which the row starts.
    pub(crate) line: u64,
    pub(crate) fields: Vec<Field>,
}

/// A field, without the white space outside its quotes.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) text: String,
    pub(crate) is_quoted: bool,
}

/// Splits texts of one dialect. Creating a splitter costs far more than splitting a line.
pub(crate) struct Splitter {
    reader: Reader<Cursor<String>>,
    delimiter: char,
    has_quotes: bool,
    /// The offset and the line of the next field.
    offset: usize,
    line: u64,
}

impl Splitter {
    /// Creates a splitter. Without `has_quotes`, a quotation mark is an ordinary character.
    pub(crate) fn new(delimiter: char, has_quotes: bool) -> Self {
        let byte = if delimiter.is_ascii() { delimiter } else { UNIT_SEPARATOR };
        let reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(byte as u8)
            .quoting(has_quotes)
            .terminator(Terminator::Any(b'\n'))
            .from_reader(Cursor::default());
        Self { reader, delimiter, has_quotes, offset: 0, line: 1 }
    }

    /// Returns the rows of a text whose lines end with LF.
    pub(crate) fn split(&mut self, text: &str) -> anyhow::Result<Vec<Row>> {
        self.start(text)?;
        let mut rows = Vec::new();
        loop {
            match self.next_row().with_context(|| format!("line {}", self.line))? {
                Some(row) => rows.push(row),
                None => return Ok(rows),
            }
        }
    }

    /// Returns the fields of the first row of a text.
    pub(crate) fn first_row(&mut self, text: &str) -> anyhow::Result<Vec<Field>> {
        self.start(text)?;
        Ok(self.next_row()?.map(|row| row.fields).unwrap_or_default())
    }

    fn start(&mut self, text: &str) -> anyhow::Result<()> {
        // Concatenated files have a byte order mark on later lines too.
        let mut text = text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n");
        if !self.delimiter.is_ascii() {
            ensure!(!text.contains(UNIT_SEPARATOR), "the text has the control character 0x1F");
            text = text.replace(self.delimiter, &UNIT_SEPARATOR.to_string());
        }
        *self.reader.get_mut() = Cursor::new(text);
        self.line = 1;
        self.seek(0)
    }

    fn seek(&mut self, offset: usize) -> anyhow::Result<()> {
        self.offset = offset;
        Ok(self.reader.seek_raw(SeekFrom::Start(offset as u64), Position::new())?)
    }

    /// The text from the next field on.
    fn rest(&self) -> &str {
        self.reader.get_ref().get_ref().get(self.offset..).unwrap_or_default()
    }

    fn next_row(&mut self) -> anyhow::Result<Option<Row>> {
        loop {
            let empty_lines = self.rest().bytes().take_while(|byte| *byte == b'\n').count();
            self.offset += empty_lines;
            self.line += empty_lines as u64;
            let line = self.line;
            let fields = self.fields()?;
            self.line += 1;
            if fields.is_empty() {
                return Ok(None);
            }
            if fields.iter().any(|field| !field.text.is_empty()) {
                return Ok(Some(Row { line, fields }));
            }
        }
    }

    /// Reads the fields of a row, or none at the end of the text.
    fn fields(&mut self) -> anyhow::Result<Vec<Field>> {
        let mut fields = Vec::new();
        let mut record = StringRecord::new();
        'reading: while self.reader.read_record(&mut record)? {
            for text in &record {
                let unpadded = text.trim_start_matches(' ');
                let mut field = if self.has_quotes && self.rest().starts_with('"') {
                    self.quoted_field(text)?
                } else if self.has_quotes && unpadded.starts_with('"') {
                    // People type a space after a comma, where the library expects the quote.
                    self.seek(self.offset + text.len() - unpadded.len())?;
                    continue 'reading;
                } else {
                    self.offset += text.len() + 1;
                    Field { text: text.trim().to_owned(), is_quoted: false }
                };
                if !self.delimiter.is_ascii() {
                    field.text = field.text.replace(UNIT_SEPARATOR, &self.delimiter.to_string());
                }
                fields.push(field);
            }
            break;
        }
        Ok(fields)
    }

    /// Compares a quoted field with its source. The library accepts any input, so a stray quote
    /// would silently swallow the rows after it.
    fn quoted_field(&mut self, text: &str) -> anyhow::Result<Field> {
        let escaped = text.replace('"', "\"\"");
        let length = escaped.len() + 2;
        let source = self.rest().get(..length).context("a quote is not closed")?;
        let padding = source.trim_end()[1..]
            .strip_suffix('"')
            .and_then(|quoted| escaped.strip_prefix(quoted))
            .filter(|padding| padding.trim().is_empty())
            .context("text follows a closing quote; write inner quotes twice")?;
        let text = text[..text.len() - padding.len()].to_owned();
        self.offset += length + 1;
        self.line += text.matches('\n').count() as u64;
        Ok(Field { text, is_quoted: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_splitter_reads_many_texts_with_padding_and_a_wide_delimiter() {
        let mut splitter = Splitter::new('§', true);
        for text in ["a§\" b§\"\"\n\"§§c\"d", "\n §\n a § \" b§\"\"\n\" § § c\"d \n\n"] {
            let rows = splitter.split(text).expect(text);
            let fields: Vec<&str> =
                rows.iter().flat_map(|row| &row.fields).map(|field| field.text.as_str()).collect();
            assert_eq!(fields, ["a", " b§\"\n", "", "c\"d"], "{text}");
        }
    }
}
