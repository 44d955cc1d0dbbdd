//! Turns the rows of a CSV file into the JSON objects of `publish --csv`.

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use serde_json::{Number, Value};

use super::csv_rows::{self, Row};
use crate::output;

/// The flags that describe a CSV file.
#[derive(Debug, Default, Args)]
#[group(conflicts_with_all = ["count", "lines", "records"])]
pub(super) struct CsvOptions {
    /// The character between the fields of --csv, or tab; by default it is detected
    #[arg(long, value_name = "CHARACTER", requires = "csv", value_parser = delimiter)]
    delimiter: Option<char>,
    /// The names of the columns of a CSV file that has no header
    #[arg(long, value_name = "NAMES", requires = "csv", value_delimiter = ',')]
    columns: Vec<String>,
    /// The columns of --csv that become JSON numbers; all others are text, so 007 stays 007
    #[arg(long, value_name = "NAMES", requires = "csv", value_delimiter = ',')]
    numbers: Vec<String>,
}

/// Returns an object for each row, with its line number.
pub(super) fn objects(text: &str, options: &CsvOptions) -> anyhow::Result<Vec<(u64, String)>> {
    let mut rows = csv_rows::split(text, options.delimiter)?.into_iter();
    let names = if options.columns.is_empty() {
        header(rows.next().context("the input has no rows")?)?
    } else {
        options.columns.clone()
    };
    for (at, name) in names.iter().enumerate() {
        ensure!(name.is_empty() || !names[..at].contains(name), "two columns are named '{name}'");
    }
    if let Some(unknown) = options.numbers.iter().find(|name| !names.contains(name)) {
        bail!("--numbers: there is no column '{unknown}'; the columns are {}", names.join(", "));
    }
    let mut objects = Vec::new();
    for Row { line, fields } in rows {
        // pandas and R leave the first name empty, which --columns can supply.
        let lacks_first_name = line == 1 && fields.first().is_some_and(String::is_empty);
        let start = usize::from(lacks_first_name);
        // Concatenated files repeat their header.
        if names.len() > 1 && fields[start..] == names[start..] {
            output::warn(&format!("skipped line {line}, which has the names of the columns"));
            continue;
        }
        let json = object(&names, &fields, &options.numbers);
        objects.push((line, json.with_context(|| format!("line {line}"))?));
    }
    Ok(objects)
}

fn header(Row { line, fields }: Row) -> anyhow::Result<Vec<String>> {
    if let Some(number) = fields.iter().find(|name| is_number(name)) {
        bail!(
            "line {line} has the number {number}, so it seems not to be a header; name the \
             columns with --columns"
        );
    }
    Ok(fields)
}

/// Writes the JSON by hand, which keeps the order of the columns and all digits of a number.
fn object(names: &[String], fields: &[String], numbers: &[String]) -> anyhow::Result<String> {
    let named = names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
    ensure!(fields.len() >= named, "it has {} fields, but the header has {named}", fields.len());
    let mut members = Vec::new();
    for (at, field) in fields.iter().enumerate() {
        let Some(name) = names.get(at).filter(|name| !name.is_empty()) else {
            // Spreadsheets pad their rows with empty fields.
            ensure!(
                field.is_empty(),
                "field {} has no name in the header; name it there or with --columns, remove any \
                 title above the header, or put quotes around text that contains the delimiter",
                at + 1
            );
            continue;
        };
        let value = if !numbers.contains(name) {
            Value::from(field.as_str()).to_string()
        } else if field.is_empty() {
            "null".to_owned()
        } else {
            ensure!(is_number(field), "{name} is '{field:.40}', not a number such as 1234.5");
            field.clone()
        };
        members.push(format!("{}:{value}", Value::from(name.as_str())));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn is_number(text: &str) -> bool {
    text.parse::<Number>().is_ok()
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
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let options = CsvOptions { numbers: vec!["amount".to_owned()], ..CsvOptions::default() };
        let objects = objects(text, &options).map_err(|error| format!("{error:#}"))?;
        Ok(objects.into_iter().map(|(_, json)| json).collect())
    }

    #[test]
    fn spellings_of_one_table_give_the_same_objects() {
        let expected = [r#"{"id":"007","amount":1.50}"#, r#"{"id":"a,\"b\"\nc","amount":null}"#];
        for text in [
            "id,amount\n007,1.50\n\"a,\"\"b\"\"\nc\",\n",
            "\n\"id\";\"amount\";\n007;\"1.50\";\n;;\n\"a,\"\"b\"\"\nc\";;",
            "id\tamount\n007\t1.50\n\u{feff}id\tamount\n\"a,\"\"b\"\"\nc\"\t\n\n",
            "sep=:\nid : amount\n007 : 1.50\n \"a,\"\"b\"\"\nc\" :\n",
        ] {
            assert_eq!(read(text).expect(text), expected, "{text}");
        }
    }

    #[test]
    fn columns_can_name_the_index_that_pandas_writes() {
        let columns = vec!["row".to_owned(), "a".to_owned()];
        let found = objects(",a\n0,x\n", &CsvOptions { columns, ..CsvOptions::default() });
        assert_eq!(found.expect("a table"), [(2, r#"{"row":"0","a":"x"}"#.to_owned())]);
    }

    #[test]
    fn doubtful_tables_are_rejected_with_the_cause() {
        for (text, cause) in [
            ("id,amount\n\"a\nb\",1\nc\n", "line 4: it has 1 fields"),
            ("id,amount\na,1,5\n", "line 2: field 3 has no name"),
            ("id;amount\na;1,5\n", "line 2: amount is '1,5'"),
            ("id,amount\n\"a,1\nb,2\n", "line 2: a quote is not closed"),
            ("id,amount\n\"a\"b,1\n", "line 2: text follows a closing quote"),
            ("Report\nid;amount\na;1\n", "title"),
            ("a,1\nb,2\n", "--columns"),
            ("amount,amount\n1,2\n", "two columns"),
            ("id,sum\na,1\n", "no column 'amount'"),
            ("a,b;amount\nc,d;1\n", "--delimiter"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(cause)), "{:?}", read(text));
        }
    }
}
