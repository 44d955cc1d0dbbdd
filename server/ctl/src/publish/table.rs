//! Turns the rows of a CSV file into the JSON objects of `publish --csv`.

use anyhow::{bail, ensure};
use clap::Args;
use clap::builder::BoolishValueParser;
use serde_json::Value;

use super::numbers::{self, Column, DecimalMark, Notation};
use super::{dialect, header};
use crate::csv_rows::{Field, Row};
use crate::output;

/// The flags that describe a CSV file.
#[derive(Debug, Default, Args)]
#[group(conflicts_with_all = ["count", "lines", "records"])]
pub(super) struct CsvOptions {
    /// The character between the fields of --csv, or tab; by default it is detected
    #[arg(long, value_name = "CHARACTER", requires = "csv", value_parser = delimiter)]
    delimiter: Option<char>,
    /// Whether quotes enclose fields of --csv; by default they do, except in some files with tabs
    #[arg(long, value_name = "BOOLEAN", requires = "csv", hide_possible_values = true)]
    #[arg(value_parser = BoolishValueParser::new())]
    quotes: Option<bool>,
    /// The names of the columns of a CSV file that has no header
    #[arg(long, value_name = "NAMES", requires = "csv", value_delimiter = ',')]
    columns: Vec<String>,
    /// Read the first row of --csv as the header, even if it looks like data or a title
    #[arg(long, requires = "csv", conflicts_with = "columns")]
    has_header: bool,
    /// The only columns of --csv that become JSON numbers; by default, all that hold only numbers
    #[arg(long, value_name = "NAMES", requires = "csv", value_delimiter = ',')]
    numbers: Vec<String>,
    /// The columns of --csv that stay text, even if they hold numbers or are empty
    #[arg(long, value_name = "NAMES", requires = "csv", value_delimiter = ',')]
    text: Vec<String>,
    /// The decimal mark of the numbers of --csv; by default it is detected
    #[arg(long, value_name = "MARK", requires = "csv", value_enum, ignore_case = true)]
    decimal: Option<DecimalMark>,
}

/// The way in which the fields of a column become JSON.
#[derive(Clone, Copy)]
enum Kind {
    Number(DecimalMark),
    /// Text, or null if the field is empty. As in PostgreSQL, `""` is the empty text.
    TextOrNull,
    Text,
}

/// Returns an object for each row, with its line number.
pub(super) fn objects(text: &str, options: &CsvOptions) -> anyhow::Result<Vec<(u64, String)>> {
    let (delimiter, mut rows) = dialect::split(text, options.delimiter, options.quotes)?;
    ensure!(!rows.is_empty(), "the input has no rows");
    let first = options.columns.is_empty().then(|| rows.remove(0));
    let names = match &first {
        Some(first) => first.fields.iter().map(|field| field.text.clone()).collect(),
        None => options.columns.clone(),
    };
    skip_repeated_headers(&mut rows, &names);
    if let Some(first) = first.filter(|_| !options.has_header) {
        header::check(&first, &rows)?;
    }
    rows.iter().try_for_each(|row| check_width(row, &names))?;
    forget_uniform_quotes(&mut rows);
    let columns = header::columns(&names, &rows);
    let kinds = kinds(&columns, &rows, delimiter, options)?;

    // Writing the JSON by hand keeps the order of the columns and all digits of a number.
    let object = |row: &Row| {
        let members = columns.iter().zip(&kinds).map(|((at, name), kind)| {
            format!("{}:{}", Value::from(name.as_str()), value(row.fields.get(*at), *kind))
        });
        (row.line, format!("{{{}}}", members.collect::<Vec<_>>().join(",")))
    };
    Ok(rows.iter().map(object).collect())
}

/// Drops the headers that concatenated files repeat.
fn skip_repeated_headers(rows: &mut Vec<Row>, names: &[String]) {
    // Data may equal a single name, or names that are all numbers.
    if names.len() == 1 || names.iter().all(|name| name.is_empty() || numbers::is_number(name)) {
        return;
    }
    rows.retain(|Row { line, fields }| {
        // pandas and R leave the first name empty, which --columns can supply.
        let start = usize::from(*line == 1 && fields[0].text.is_empty());
        let is_header = fields[start..].iter().map(|field| &field.text).eq(&names[start..]);
        if is_header {
            output::warn(&format!("skipped line {line}, which has the names of the columns"));
        }
        !is_header
    });
}

/// Programs that quote every field, such as PowerShell, also write a missing value as `""`.
fn forget_uniform_quotes(rows: &mut [Row]) {
    if rows.iter().flat_map(|row| &row.fields).all(|field| field.is_quoted) {
        for field in rows.iter_mut().flat_map(|row| &mut row.fields) {
            field.is_quoted = false;
        }
    }
}

fn check_width(Row { line, fields }: &Row, names: &[String]) -> anyhow::Result<()> {
    let named = names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
    let width = fields.len();
    ensure!(width >= named, "line {line}: it has {width} fields, but the header has {named}");
    if let Some(at) = (names.len()..width).find(|at| !fields[*at].text.is_empty()) {
        bail!(
            "line {line}: field {} has no name in the header; name it there or with --columns, \
             remove any title above the header, or put quotes around text that contains the \
             delimiter",
            at + 1
        );
    }
    Ok(())
}

/// Decides the kind of each column from all of its fields, so that it is the same in every message.
fn kinds(
    columns: &[(usize, String)],
    rows: &[Row],
    delimiter: char,
    options: &CsvOptions,
) -> anyhow::Result<Vec<Kind>> {
    let names: Vec<&str> = columns.iter().map(|(_, name)| name.as_str()).collect();
    for name in options.numbers.iter().chain(&options.text) {
        let is_known = names.contains(&name.as_str());
        ensure!(is_known, "there is no column '{name}'; the columns are {}", names.join(", "));
    }
    let mut candidates = Vec::new();
    for (at, name) in columns {
        let is_declared = options.numbers.contains(name);
        let is_text = options.text.contains(name);
        ensure!(!(is_declared && is_text), "'{name}' is in both --numbers and --text");
        let fields =
            rows.iter().filter_map(|row| Some((row.line, row.fields.get(*at)?.text.as_str())));
        let may_hold_numbers = is_declared || (options.numbers.is_empty() && !is_text);
        let column = || Column { name, is_declared, fields: fields.collect() };
        candidates.push(may_hold_numbers.then(column));
    }
    let notation = match options.decimal {
        Some(mark) => Notation::Given(mark),
        None => Notation::of(&candidates.iter().flatten().collect::<Vec<_>>(), delimiter),
    };
    let mut kinds = Vec::new();
    for ((_, name), candidate) in columns.iter().zip(&candidates) {
        let mark = candidate.as_ref().map(|column| column.decimal_mark(notation)).transpose()?;
        kinds.push(match mark.flatten() {
            Some(mark) => Kind::Number(mark),
            None if options.text.contains(name) => Kind::Text,
            None => Kind::TextOrNull,
        });
    }
    Ok(kinds)
}

fn value(field: Option<&Field>, kind: Kind) -> String {
    let text = field.map_or("", |field| field.text.as_str());
    let is_absent = text.is_empty() && !field.is_some_and(|field| field.is_quoted);
    match kind {
        // The only other fields of such a column say that the number is missing.
        Kind::Number(mark) => numbers::json(text, mark).unwrap_or_else(|| "null".to_owned()),
        Kind::TextOrNull if is_absent => "null".to_owned(),
        Kind::TextOrNull | Kind::Text => Value::from(text).to_string(),
    }
}

fn delimiter(text: &str) -> Result<char, &'static str> {
    if matches!(text, "tab" | r"\t") {
        return Ok('\t');
    }
    let character = text.parse::<char>().ok().filter(|it| !matches!(it, '"' | '\n'));
    character.ok_or("expected one character other than a quote, or tab")
}

#[cfg(test)]
mod tests {
    use clap::{Arg, ArgAction, Command, FromArgMatches as _};

    use super::*;

    /// Returns the objects of a table, separated by spaces.
    fn read(text: &str, flags: &str) -> Result<String, String> {
        let modes = ["csv", "count", "lines", "records"]
            .map(|name| Arg::new(name).long(name).action(ArgAction::SetTrue));
        let matches = CsvOptions::augment_args(Command::new("publish").args(modes))
            .try_get_matches_from(format!("publish --csv {flags}").split_whitespace())
            .expect("valid flags");
        let options = CsvOptions::from_arg_matches(&matches).expect("valid flags");
        let objects = objects(text, &options).map_err(|error| format!("{error:#}"))?;
        Ok(objects.into_iter().map(|(_, json)| json).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn spellings_of_one_table_give_the_same_objects() {
        let expected = r#"{"id":"007","amount":1.50} {"id":"a,\"b\"\nc","amount":null}"#;
        for text in [
            "id,amount\n007,1.50\n\"a,\"\"b\"\"\nc\",\n",
            "\n\"id\";\"amount\";\n007;\"1,50\";\n;;\n\"a,\"\"b\"\"\nc\";;",
            "id\tamount\n007\t1.50\n\u{feff}id\tamount\n\"a,\"\"b\"\"\nc\"\t\n\n",
            "sep=:\nid : amount\n007 : 1.50\n \"a,\"\"b\"\"\nc\" :\n",
        ] {
            assert_eq!(read(text, "").expect(text), expected, "{text}");
        }
    }

    #[test]
    fn all_fields_of_a_column_decide_its_type() {
        for (fields, flags, expected) in [
            ("1 -.5 1e-05", "", "1 -0.5 1e-05"),
            ("7 NA ", "", "7 null null"),
            ("7 007", "", r#""7" "007""#),
            ("7 x ", "", r#""7" "x" null"#),
            ("NA \"\"", "", r#""NA" """#),
            ("7 9007199254740993", "", r#""7" "9007199254740993""#),
            ("7 9007199254740993", "--numbers a", "7 9007199254740993"),
            ("+4930123 7", "", r#""+4930123" "7""#),
            ("+5 -3", "", "5 -3"),
            ("192.168.100.200", "", r#""192.168.100.200""#),
            ("7 ", "--text a", r#""7" """#),
            ("1.250 0,5 1.234,5", "", "1250 0.5 1234.5"),
            ("1.250 0.5 1,234.5", "", "1.250 0.5 1234.5"),
            ("1.250", "--decimal comma", "1250"),
            ("1.250", "--decimal point", "1.250"),
        ] {
            let rows: Vec<String> = fields.split(' ').map(|it| format!("{it};x")).collect();
            let objects: Vec<String> =
                expected.split(' ').map(|it| format!(r#"{{"a":{it},"b":"x"}}"#)).collect();
            assert_eq!(read(&format!("a;b\n{}", rows.join("\n")), flags), Ok(objects.join(" ")));
        }
    }

    #[test]
    fn quoted_empty_field_is_null_only_if_all_fields_are_quoted() {
        for (text, expected) in [
            ("a,b\n\"x\",\"\"\n", r#"{"a":"x","b":null}"#),
            ("a,b\nx,\"\"\n", r#"{"a":"x","b":""}"#),
        ] {
            assert_eq!(read(text, "").expect(text), expected);
        }
    }

    #[test]
    fn delimiter_and_other_columns_show_the_decimal_mark() {
        for (text, flags, expected) in [
            ("a;b\n1.250;0,5", "", r#"{"a":1250,"b":0.5}"#),
            ("a;b\n1 250;x\n0,5;y", "", r#"{"a":1250,"b":"x"} {"a":0.5,"b":"y"}"#),
            ("a,b\n1.250,\"1,2\"", "", r#"{"a":1.250,"b":"1,2"}"#),
            ("a,b\n\"1,250\",\"1,250.5\"", "", r#"{"a":1250,"b":1250.5}"#),
            ("a,b\n1,\"1,2\"", "--numbers b", r#"{"a":"1","b":1.2}"#),
        ] {
            assert_eq!(read(text, flags).expect(text), expected);
        }
    }

    #[test]
    fn unnamed_repeated_and_numeric_names_load() {
        for (text, flags, expected) in [
            (",a,a,a_2,\n0,1,2,3,\n", "", r#"{"column_1":0,"a":1,"a_3":2,"a_2":3}"#),
            (",a\n0,x\n", "--columns row,a", r#"{"row":0,"a":"x"}"#),
            ("land,2023\nPeru,5\n", "", r#"{"land":"Peru","2023":5}"#),
            ("id,50\n1,5\n", "", r#"{"id":1,"50":5}"#),
            ("0,1\n0,1\n", "", r#"{"0":0,"1":1}"#),
            ("size,38\nshoe,5\n", "--has-header", r#"{"size":"shoe","38":5}"#),
        ] {
            assert_eq!(read(text, flags).expect(text), expected);
        }
    }

    #[test]
    fn quotation_mark_between_tabs_swallows_no_row() {
        for (text, flags, expected) in [
            ("a\tb\n1\t\"x\n2\t15\"\n", "", r#"{"a":1,"b":"\"x"} {"a":2,"b":"15\""}"#),
            ("a\tb\n1\t\"x\" y\n", "", r#"{"a":1,"b":"\"x\" y"}"#),
            ("a\tb\n1\t\"x\"\n", "", r#"{"a":1,"b":"x"}"#),
            ("a\tb\n1\t\"x\"\n", "--quotes false", r#"{"a":1,"b":"\"x\""}"#),
            ("a\tb\n1\t\"x\n2\ty\"\n", "--quotes true", r#"{"a":1,"b":"x\n2\ty"}"#),
        ] {
            assert_eq!(read(text, flags).expect(text), expected);
        }
    }

    #[test]
    fn doubtful_tables_are_rejected_with_the_cause() {
        for (text, flags, cause) in [
            ("id,amount\n\"a\nb\",1\nc\n", "", "line 4: it has 1 fields"),
            ("id,amount\na,1,5\n", "", "line 2: field 3 has no name"),
            ("id;amount\na;7\nb;1.250\n", "", "line 3: amount is '1.250', whose mark"),
            ("id,amount\na,7 kg\n", "--numbers amount", "line 2: amount is '7 kg'"),
            ("id,amount\n\"a,1\nb,2\n", "", "line 2: a quote is not closed"),
            ("id,amount\n\"a\"b,1\n", "", "line 2: text follows a closing quote"),
            ("a\tb\n1\t\"x\n2\n3\ty\"\n", "", "line 2: the quotes enclose tabs"),
            ("Report\nid;amount\na;1\n", "", "title"),
            ("Report;\nid;amount\na;1\n", "", "title"),
            ("a,1\nb,2\n", "", "--columns"),
            ("id,sum\na,1\n", "--numbers amount", "no column 'amount'"),
            ("a,b;amount\nc,d;1\n", "", "--delimiter"),
        ] {
            let result = read(text, flags);
            assert!(result.as_ref().is_err_and(|error| error.contains(cause)), "{result:?}");
        }
    }
}
