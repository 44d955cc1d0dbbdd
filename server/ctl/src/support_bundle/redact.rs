//! Removes from a response what may hold a secret or the content of a message.

use serde_json::Value;

const REDACTED: &str = "[redacted]";
/// The fields whose values users write freely.
const FREE_TEXT: [&str; 7] = ["config", "sql", "plan", "filter", "metadata", "key", "ca_pem"];
/// Parts of the names of fields that hold credentials.
const CREDENTIALS: [&str; 3] = ["secret", "password", "token"];
/// The lists whose errors can quote a row, or the response of another system.
const QUOTING_LISTS: [&str; 2] = ["jobs", "connectors"];

/// Redacts the body of a response.
pub(super) fn response(body: &mut Value) {
    visit(body, false);
}

/// Reduces each URL in a text to its scheme and host. Webhooks have keys in any other part.
pub(super) fn urls(text: &str) -> String {
    let shorten = |word: &str| {
        let Some((scheme, rest)) = word.trim_end().split_once("://") else {
            return word.to_owned();
        };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        // A later `@` may end a password that has a slash.
        let is_ambiguous = rest[authority.len()..].contains('@');
        let host =
            if is_ambiguous { REDACTED } else { authority.rsplit('@').next().unwrap_or(REDACTED) };
        format!("{scheme}://{host}{}", &word[word.trim_end().len()..])
    };
    text.split_inclusive(char::is_whitespace).map(shorten).collect()
}

fn visit(value: &mut Value, hides_errors: bool) {
    match value {
        Value::String(text) => *text = urls(text),
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, hides_errors)),
        Value::Object(fields) => {
            let quotes_errors = fields.get("code").is_some_and(|code| code == "connectors_failing");
            for (name, field) in fields {
                let is_private = FREE_TEXT.contains(&name.as_str())
                    || CREDENTIALS.iter().any(|part| name.contains(part))
                    || (quotes_errors && name == "detail")
                    || (hides_errors && name.ends_with("error"));
                if is_private && (field.is_string() || field.is_array() || field.is_object()) {
                    *field = REDACTED.into();
                } else {
                    visit(field, hides_errors || QUOTING_LISTS.contains(&name.as_str()));
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn urls_keep_only_their_host() {
        assert_eq!(urls("to https://u:p@h:1/key?k=v failed"), "to https://h:1 failed");
        assert_eq!(urls("postgres://u:p/q@h/db\n"), "postgres://[redacted]\n");
    }

    #[test]
    fn definitions_and_quoted_rows_are_removed() {
        let job = |text: &str| json!({"jobs": [{"sql": text, "error": text}], "error": "kept"});
        let mut body = job("private");
        response(&mut body);
        assert_eq!(body, job(REDACTED));
        let mut finding = json!({"code": "connectors_failing", "detail": "private"});
        response(&mut finding);
        assert_eq!(finding["detail"], REDACTED);
    }
}
