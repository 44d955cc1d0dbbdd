//! The elements of JSON arrays, and of arrays in PostgreSQL's text form.

use super::Value;
use super::error::ValueError;

impl Value {
    /// The elements of a JSON array, with their tags. NULL has none.
    pub(crate) fn array_elements(&self) -> Result<Vec<Self>, ValueError> {
        if *self.plain() == Self::Null {
            return Ok(Vec::new());
        }
        let elements = self.container().and_then(|array| array.items().ok());
        elements.ok_or_else(|| self.is_not("an array"))?.into_iter().map(Self::of_part).collect()
    }
}

/// Parses a one-dimensional array as PostgreSQL writes it: `{a,"b c",NULL}`.
pub(crate) fn parse_array(text: &str, has_numbers: bool) -> Result<Vec<Value>, ValueError> {
    const INVALID: ValueError = ValueError::Undefined("expected an array of one dimension");
    let inside = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).ok_or(INVALID)?;
    let mut characters = inside.chars().chain((!inside.is_empty()).then_some(','));
    let mut elements = Vec::new();
    let mut element = String::new();
    let mut quotes = 0_usize;
    while let Some(character) = characters.next() {
        match character {
            '"' => quotes += 1,
            '\\' => element.extend(characters.next()),
            '{' if quotes != 1 => return Err(INVALID),
            ',' if quotes != 1 => elements.push(match std::mem::take(&mut element) {
                text if std::mem::take(&mut quotes) == 0 && text == "NULL" => Value::Null,
                text if has_numbers => Value::parse_number(&text).ok_or(ValueError::NotFinite)?,
                text => Value::Text(text),
            }),
            other => element.push(other),
        }
    }
    if quotes == 0 { Ok(elements) } else { Err(INVALID) }
}
