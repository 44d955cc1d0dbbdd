//! Decides which columns of a CSV file hold numbers, and writes these as JSON.

use anyhow::bail;
use clap::ValueEnum;

use crate::output;

/// The ways in which programs write that a number is missing.
const MISSING: [&str; 8] = ["", "NA", "N/A", "#N/A", "NaN", "NULL", r"\N", "-"];
/// The characters that separate thousands, besides the other decimal mark.
const GROUP_SEPARATORS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];
/// Readers that keep numbers as floats would round a larger integer, which is usually an id.
const EXACT_INTEGER_MAX: u64 = 1 << 53;

/// The character before the fraction of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DecimalMark {
    Point,
    Comma,
}

/// A column that may hold numbers.
pub(super) struct Column<'a> {
    pub(super) name: &'a str,
    /// Whether the user has said that it does.
    pub(super) is_declared: bool,
    /// The line and the text of each field.
    pub(super) fields: Vec<(u64, &'a str)>,
}

/// What a file shows, or the user says, about its decimal mark.
#[derive(Clone, Copy)]
pub(super) enum Notation {
    Given(DecimalMark),
    /// Semicolons are used where the comma marks decimals, but not only there. It holds the mark
    /// that all unambiguous columns have.
    Semicolons(Option<DecimalMark>),
    /// A point marks decimals. A comma may also separate the items of a list.
    Usual,
}

impl Notation {
    pub(super) fn of(columns: &[&Column<'_>], delimiter: char) -> Self {
        if delimiter != ';' {
            // A column with 1,234.5 shows that the commas of this file separate thousands.
            let has_thousands = columns
                .iter()
                .any(|column| column.has_comma() && column.fitting_marks() == [DecimalMark::Point]);
            return if has_thousands { Self::Given(DecimalMark::Point) } else { Self::Usual };
        }
        let mut marks = columns.iter().filter_map(|column| match column.fitting_marks()[..] {
            [mark] => Some(mark),
            _ => None,
        });
        let first = marks.next();
        Self::Semicolons(first.filter(|first| marks.all(|mark| mark == *first)))
    }
}

impl Column<'_> {
    /// Returns the decimal mark of a column of numbers, or `None` for a column of text.
    pub(super) fn decimal_mark(&self, notation: Notation) -> anyhow::Result<Option<DecimalMark>> {
        let name = self.name;
        if !self.is_declared && self.values().next().is_none() {
            return Ok(None);
        }
        let mut marks = self.fitting_marks();
        if let Notation::Given(given) = notation {
            marks.retain(|mark| *mark == given);
        }
        let has_comma = self.has_comma();
        let is_usual = matches!(notation, Notation::Usual);
        let may_be_list = is_usual && has_comma && !self.is_declared;
        match marks[..] {
            [DecimalMark::Point] => return Ok(Some(DecimalMark::Point)),
            [DecimalMark::Comma] if !may_be_list => return Ok(Some(DecimalMark::Comma)),
            [_, _] if is_usual && !has_comma => return Ok(Some(DecimalMark::Point)),
            [_, _] if !may_be_list => {
                let doubtful = self.values().find(|(_, text)| text.contains(['.', ',']));
                return match (doubtful, notation) {
                    (None, _) => Ok(Some(DecimalMark::Point)),
                    (Some(_), Notation::Semicolons(Some(mark))) => Ok(Some(mark)),
                    (Some((line, text)), _) => bail!(
                        "line {line}: {name} is '{text:.40}', whose mark may separate decimals or \
                         thousands; give --decimal point or --decimal comma"
                    ),
                };
            }
            _ => {}
        }
        self.report_text(notation, !marks.is_empty())?;
        Ok(None)
    }

    /// Names the field that makes a column text, if the user may expect numbers.
    fn report_text(&self, notation: Notation, needs_mark: bool) -> anyhow::Result<()> {
        let name = self.name;
        if needs_mark {
            output::warn(&format!(
                "{name} is text because of its commas; for numbers, give --decimal point or \
                 --decimal comma"
            ));
            return Ok(());
        }
        let mark = match notation {
            Notation::Given(mark) | Notation::Semicolons(Some(mark)) => mark,
            Notation::Semicolons(None) | Notation::Usual => DecimalMark::Point,
        };
        let others: Vec<_> = self.values().filter(|(_, text)| json(text, mark).is_none()).collect();
        let Some((line, text)) = others.first() else { return Ok(()) };
        let example = if mark == DecimalMark::Point { "1234.5" } else { "1234,5" };
        let cause = format!("line {line}: {name} is '{text:.40}', not a number such as {example}");
        if self.is_declared {
            bail!(cause);
        }
        let are_amounts = others.iter().all(|(_, text)| is_formatted_amount(text));
        if are_amounts || 2 * others.len() < self.values().count() {
            output::warn(&format!("{cause}, so the whole column is text"));
        }
        Ok(())
    }

    /// Returns the decimal marks with which every value is a number.
    fn fitting_marks(&self) -> Vec<DecimalMark> {
        if !self.is_declared && self.holds_identifiers() {
            return Vec::new();
        }
        let mut marks = vec![DecimalMark::Point, DecimalMark::Comma];
        for (_, text) in self.values() {
            marks.retain(|mark| json(text, *mark).is_some());
        }
        marks
    }

    /// Whether values that read as numbers are more likely ids, IP addresses or phone numbers.
    fn holds_identifiers(&self) -> bool {
        let texts = || self.values().map(|(_, text)| text);
        // Amounts may have a plus or spaces too, but no phone number is negative or has a fraction.
        let has_amount = texts().any(|text| text.contains(['-', '−', '.', ',', 'e', 'E']));
        texts().any(is_identifier) || (!has_amount && texts().any(|text| text.contains(['+', ' '])))
    }

    fn has_comma(&self) -> bool {
        self.values().any(|(_, text)| text.contains(','))
    }

    fn values(&self) -> impl Iterator<Item = (u64, &str)> {
        self.fields.iter().map(|(line, text)| (*line, *text)).filter(|(_, text)| !is_missing(text))
    }
}

/// Whether a text is a number with either decimal mark.
pub(super) fn is_number(text: &str) -> bool {
    json(text, DecimalMark::Point).is_some() || json(text, DecimalMark::Comma).is_some()
}

/// Writes a number as JSON, with all of its digits. Returns `None` for any other text.
pub(super) fn json(text: &str, mark: DecimalMark) -> Option<String> {
    let sign = if text.starts_with(['-', '−']) { "-" } else { "" };
    let unsigned = text.strip_prefix(['-', '−', '+']).unwrap_or(text);
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (decimal, grouping) = match mark {
        DecimalMark::Point => ('.', ','),
        DecimalMark::Comma => (',', '.'),
    };
    let (whole, fraction) = match digits.split_once(decimal) {
        Some((whole, fraction)) => {
            (if whole.is_empty() { "0" } else { whole }, format!(".{fraction}"))
        }
        None => (digits, String::new()),
    };
    let groups: Vec<&str> =
        whole.split(|it: char| it == grouping || GROUP_SEPARATORS.contains(&it)).collect();
    let is_grouped_well = groups.len() == 1
        || ((1..=3).contains(&groups[0].len()) && groups[1..].iter().all(|it| it.len() == 3));
    let has_only_digits = groups.iter().flat_map(|it| it.bytes()).all(|it| it.is_ascii_digit());
    if !is_grouped_well || !has_only_digits {
        return None;
    }
    // The grammar of JSON rejects a leading zero, as in 007.
    let json = format!("{sign}{}{fraction}{exponent}", groups.concat());
    json.parse::<serde_json::Number>().is_ok().then_some(json)
}

/// Whether a text is a number with a currency, a percent sign, brackets or a final minus.
fn is_formatted_amount(text: &str) -> bool {
    let bare = text.trim_matches(['$', '€', '£', '¥', '%', '(', ')', '-', ' ', '\u{a0}']);
    !is_number(text) && is_number(bare)
}

fn is_missing(text: &str) -> bool {
    MISSING.iter().any(|missing| missing.eq_ignore_ascii_case(text))
}

/// Whether a text that reads as a number is more likely an id or an IP address.
fn is_identifier(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return !digits.parse::<u64>().is_ok_and(|integer| integer <= EXACT_INTEGER_MAX);
    }
    text.matches('.').count() == 3 && !text.contains(',')
}
