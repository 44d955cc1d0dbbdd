//! Formats the error of a statement with its line, a caret and the node's hint.

use serde_json::Value;

use super::splitter::Statement;
use crate::models;

/// The most characters of the line that are shown on each side of the caret.
const CONTEXT_CHARS_MAX: usize = 60;

/// Formats `detail` with the position and the hint of a problem document, if it has them.
pub(super) fn describe(statement: &Statement, detail: &str, problem: &Value) -> String {
    let problem = models::SqlProblem::read(problem);
    let index = |number: Option<u64>| usize::try_from(number?.checked_sub(1)?).ok();
    let mut lines = vec![detail.to_owned()];
    if let Some(line) = index(problem.line)
        && let Some(column) = index(problem.column)
    {
        lines.extend(excerpt(statement, line, column));
    }
    if let Some(hint) = problem.hint
        && !hint.is_empty()
    {
        lines.push(format!("hint: {hint}"));
    }
    lines.join("\n")
}

/// Shows a line of the statement under its number in the input. Positions count from 0.
fn excerpt(statement: &Statement, line: usize, column: usize) -> Option<String> {
    // Every character must take one column, or the caret would be misplaced.
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    let text: Vec<char> = statement.text.split('\n').nth(line)?.chars().map(printable).collect();
    let column = column.min(text.len());
    let start = column.saturating_sub(CONTEXT_CHARS_MAX);
    let end = text.len().min(column + CONTEXT_CHARS_MAX);
    let before = if start > 0 { "… " } else { "" };
    let after = if end < text.len() { " …" } else { "" };
    let label = format!("line {}: {before}", statement.lines_before + line + 1);
    let indent = " ".repeat(label.chars().count() + column - start);
    Some(format!("{label}{}{after}\n{indent}^", String::from_iter(&text[start..end])))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn statement(text: &str) -> Statement {
        Statement { text: text.to_owned(), lines_before: 7 }
    }

    #[test]
    fn caret_is_under_the_column_in_the_line_of_the_input() {
        let problem = json!({"line": 2, "column": 6, "hint": "try FROM"});
        let text = describe(&statement("SELECT a\n\t'é' FORM b"), "bad", &problem);
        assert_eq!(text, "bad\nline 9:  'é' FORM b\n             ^\nhint: try FROM");
    }

    #[test]
    fn long_line_is_cut_around_the_caret() {
        let long = statement(&format!("{}!{}", "a".repeat(500), "b".repeat(500)));
        let text = describe(&long, "bad", &json!({"line": 1, "column": 501}));
        let lines: Vec<&str> = text.lines().collect();
        let column = |line: &str, wanted| line.chars().position(|one| one == wanted);
        assert_eq!(column(lines[1], '!'), column(lines[2], '^'));
        assert!(lines[1].len() < 150, "{text}");
    }

    #[test]
    fn position_outside_the_statement_is_left_out() {
        for line in [json!(0), json!(2), json!(null)] {
            assert_eq!(
                describe(&statement("a"), "bad", &json!({"line": line, "column": 1})),
                "bad"
            );
        }
    }
}
