//! Matches LIKE patterns. A mismatch returns only to the last `%`, so the time is at most the
//! product of the two lengths, and the caller's limit on work bounds that.

use std::str::Chars;

use crate::streams::row_error::RowError;

/// The number of steps that are counted at once.
const STEPS_PER_CHARGE: usize = 4096;

/// Tests text against a pattern. `charge` counts the steps, and fails past the limit.
pub(super) fn matches(
    text: &str,
    pattern: &str,
    escape: Option<&str>,
    ignores_case: bool,
    charge: &mut dyn FnMut(usize) -> Result<(), RowError>,
) -> Result<bool, RowError> {
    let escape = escape.map(str::parse::<char>).transpose();
    let escape = escape.map_err(|_| RowError::EscapeLength)?;
    let mut text = text.chars();
    let mut pattern = pattern.chars();
    let mut last_wildcard: Option<(Chars<'_>, Chars<'_>)> = None;
    let mut steps = 0;
    let is_match = loop {
        steps += 1;
        if steps == STEPS_PER_CHARGE {
            charge(std::mem::take(&mut steps))?;
        }
        let advanced = match next_element(&mut pattern, escape)? {
            Some(Element::AnyText) if pattern.as_str().is_empty() => break true,
            Some(Element::AnyText) => {
                last_wildcard = Some((text.clone(), pattern.clone()));
                true
            }
            Some(Element::AnyCharacter) => text.next().is_some(),
            Some(Element::Character(wanted)) => text.next().is_some_and(|found| {
                found == wanted || ignores_case && found.to_lowercase().eq(wanted.to_lowercase())
            }),
            None if text.as_str().is_empty() => break true,
            None => false,
        };
        if !advanced {
            let Some((after, rest)) = &mut last_wildcard else { break false };
            if after.next().is_none() {
                break false;
            }
            text = after.clone();
            pattern = rest.clone();
        }
    };
    charge(steps)?;
    Ok(is_match)
}

enum Element {
    AnyText,
    AnyCharacter,
    Character(char),
}

fn next_element(
    pattern: &mut Chars<'_>,
    escape: Option<char>,
) -> Result<Option<Element>, RowError> {
    let Some(character) = pattern.next() else { return Ok(None) };
    Ok(Some(match character {
        _ if Some(character) == escape => {
            Element::Character(pattern.next().ok_or(RowError::TrailingEscape)?)
        }
        '%' => Element::AnyText,
        '_' => Element::AnyCharacter,
        _ => Element::Character(character),
    }))
}
