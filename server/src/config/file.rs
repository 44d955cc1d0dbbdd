//! The configuration file: flat TOML, each key an option in snake case.

use std::collections::BTreeMap;
use std::path::Path;

use sprawl_server_formats::text;
use toml::{Spanned, Value};

use super::all_options;
use super::options::{OptionId, OptionSpec};
use super::{ConfigError, Source, environment};

/// Reads a file into options and their values, as text.
pub(super) fn read(
    path: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<(&'static OptionSpec, String)>, ConfigError> {
    let invalid = |why: String| ConfigError::Toml(path.to_owned(), why);
    let bytes = std::fs::read(path).map_err(|error| ConfigError::File(path.to_owned(), error))?;
    let text = sprawl_io::text::decode(&bytes);
    let text = &text.map_err(|error| invalid(format!("{error}; save the file as UTF-8")))?;
    let table: BTreeMap<String, Spanned<Value>> =
        toml::from_str(text).map_err(|error| invalid(syntax_error(text, &error)))?;
    let mut values: Vec<(&OptionSpec, String)> = Vec::new();
    for (key, spanned) in &table {
        let value = spanned.get_ref();
        let option = match (option_named(key), value) {
            (_, Value::Table(_)) => {
                let key = key.escape_debug();
                return Err(invalid(format!(
                    "'{key}' is a section; write all keys at the top level"
                )));
            }
            (Some(option), _) => option,
            (None, _) => return Err(unknown_key(path, key)),
        };
        if values.iter().any(|(earlier, _)| earlier.key == option.key) {
            return Err(invalid(format!("the key '{}' is given twice", option.key_name())));
        }
        let converted = as_text(value).ok_or_else(|| {
            invalid(format!(
                "the key '{key}' must be a string, a number, a boolean or a list of strings"
            ))
        })?;
        let is_number = value.is_integer() || value.is_float();
        if option.key.is_verbatim() && is_number && text.get(spanned.span()) != Some(&converted) {
            let source = Source::Key(option.key_name());
            warnings
                .push(format!("{source} is read as a number, not as written; put it in quotes"));
        }
        values.push((option, converted));
    }
    Ok(values)
}

fn keys() -> impl Iterator<Item = &'static OptionSpec> {
    all_options().filter(|option| option.key != OptionId::Config)
}

/// Finds an option by its key; `http-port`, `httpPort` and `HTTP_PORT` all mean `http_port`.
fn option_named(key: &str) -> Option<&'static OptionSpec> {
    let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let wanted = letters(key);
    keys().find(|option| letters(option.flag) == wanted)
}

fn unknown_key(path: &Path, key: &str) -> ConfigError {
    let mut known: Vec<String> = keys().map(OptionSpec::key_name).collect();
    let closest = environment::closest(key).map(OptionSpec::key_name);
    known.sort_by_key(|name| Some(name) != closest.as_ref());
    let file = path.to_owned();
    let key = key.escape_debug().to_string();
    ConfigError::UnknownKey { file, key, known: known.join(", ") }
}

fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(_) | Value::Float(_) | Value::Boolean(_) => Some(value.to_string()),
        // A list, such as the seeds, becomes a comma-separated string.
        Value::Array(items) => {
            Some(items.iter().map(Value::as_str).collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::Datetime(_) | Value::Table(_) => None,
    }
}

/// Describes a syntax error without quoting the file, because any line may hold a secret.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    let offset = error.span().map_or(0, |span| span.start);
    let (line, column) = text::line_and_column(text.as_bytes(), offset);
    let content = text.lines().nth(line - 1).unwrap_or_default();
    let key = content.split(['=', ':']).next().and_then(|key| option_named(key.trim()));
    let key = key.map(|option| format!(", in {}", option.key_name())).unwrap_or_default();
    // The parser puts backticks around expected tokens, but also around numbers that overflow.
    let parts = error.message().split('`').enumerate();
    let parts = parts.map(|(at, part)| if at % 2 == 1 && part.len() > 3 { "…" } else { part });
    let message = parts.collect::<Vec<_>>().join("`").replace('\n', "; ");
    let value = content.split_once('=').map_or("", |(_, value)| value.trim_start());
    let hint = match content {
        _ if content.starts_with("```") => "; remove the Markdown code fence",
        _ if content.contains(['“', '”', '‘', '’', '„']) => {
            "; TOML needs straight quotes"
        }
        _ if content.contains(['\u{a0}', '\u{202f}']) => "; the line has a non-breaking space",
        _ if content.contains('\u{feff}') => "; the line has a byte order mark",
        _ if content.contains('\r') => "; lines must end in LF or CRLF, not in CR",
        _ if message.starts_with("invalid") && !value.starts_with(['"', '\'', '[']) => {
            "; text values must be in quotes"
        }
        _ => "",
    };
    format!("TOML parse error at line {line}, column {column}{key}: {message}{hint}")
}
