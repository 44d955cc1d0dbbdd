//! The elements of JSON arrays, and of arrays in PostgreSQL's text form.

use serde_json::value::RawValue;

use super::Value;
use super::error::ValueError;
use super::marks::unmarked;
use crate::streams::row_type::DataType;

impl Value {
    /// The elements of a JSON array. NULL has none.
    pub(crate) fn array_elements(&self) -> Result<Vec<Self>, ValueError> {
        let all = self.elements_json()?.into_iter();
        all.map(|one| Self::read_as(unmarked(one.get()), DataType::Any)).collect()
    }

    /// Like [`Self::array_elements`], but a marked element keeps its mark.
    pub(crate) fn array_elements_with_marks(&self) -> Result<Vec<Self>, ValueError> {
        let all = self.elements_json()?.into_iter();
        all.map(|one| Self::read_as(one.get(), DataType::Any)).collect()
    }

    fn elements_json(&self) -> Result<Vec<&RawValue>, ValueError> {
        let elements: Option<Vec<&RawValue>> = match self {
            Self::Null => Some(Vec::new()),
            Self::Json(json) => serde_json::from_str(json).ok(),
            _ => None,
        };
        elements.ok_or_else(|| self.is_not("an array"))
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
