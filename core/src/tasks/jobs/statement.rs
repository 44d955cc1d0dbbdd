//! Finds an option in the stored statement of a job.
//!
//! A definition stores the value of each option, but not whether that was only the default. The
//! statement has been compiled before, so a simple scan of its `WITH` clause is enough.

/// Returns the value of an option without its quotes; `None` if the statement does not set it.
pub(super) fn stated_option<'a>(sql: &'a str, name: &str) -> Option<&'a str> {
    let mut rest = sql;
    let mut tokens = std::iter::from_fn(|| next_token(&mut rest));
    // The options are the first parentheses of a statement that has any.
    let keyword = tokens.by_ref().take_while(|token| *token != "(").last()?;
    if !keyword.eq_ignore_ascii_case("WITH") {
        return None;
    }
    let clause: Vec<&str> = tokens.take_while(|token| *token != ")").collect();
    let mut settings = clause.windows(3);
    let setting = settings.find(|at| at[1] == "=" && unquoted(at[0]).eq_ignore_ascii_case(name))?;
    Some(unquoted(setting[2]))
}

const QUOTES: [char; 3] = ['\'', '"', '`'];

/// Takes a word, a quoted text or a symbol from the start of `rest`.
fn next_token<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let text = skip_comments(rest);
    let first = text.chars().next()?;
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let length = if QUOTES.contains(&first) {
        text[1..].find(first)? + 2
    } else if is_in_word(first) {
        text.find(|letter| !is_in_word(letter)).unwrap_or(text.len())
    } else {
        first.len_utf8()
    };
    let (token, after) = text.split_at(length);
    *rest = after;
    Some(token)
}

fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        let comment = if let Some(line) = text.strip_prefix("--") {
            line.split_once(['\n', '\r'])
        } else if let Some(block) = text.strip_prefix("/*") {
            block.split_once("*/")
        } else {
            return text;
        };
        text = comment.map_or("", |(_, after)| after);
    }
}

fn unquoted(token: &str) -> &str {
    token.trim_matches(QUOTES)
}

#[cfg(test)]
mod tests {
    use super::stated_option;

    #[test]
    fn only_the_with_clause_states_an_option() {
        for (middle, expected) in [
            ("WITH (retention = '1d') AS SELECT a", Some("1d")),
            ("with(key='a)',\"Retention\"/* ( */=86400)as select a", Some("86400")),
            ("-- it's (daily)\rWITH (retention = '24h') AS SELECT a", Some("24h")),
            ("WITH (key = retention, topic = 'retention = 1') AS SELECT a", None),
            ("WITH (grace = 1 -- , retention = '1d'\n) AS SELECT (retention = 1) AS é", None),
            ("AS SELECT COUNT(retention = 1) AS a", None),
            ("AS SELECT a", None),
        ] {
            let sql = format!("CREATE TABLE t {middle} FROM orders");
            assert_eq!(stated_option(&sql, "retention"), expected, "{sql}");
        }
    }
}
