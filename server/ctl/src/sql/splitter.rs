//! Splits input into statements, at the semicolons outside quotes and comments.

use anyhow::ensure;

/// The maximum size of a statement with its comments; more than a node accepts.
pub(super) const STATEMENT_BYTES_MAX: usize = 1 << 20;

/// One statement, without its semicolon and the comments before it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) text: String,
    /// The number of lines of the input before the statement's first line.
    pub(super) lines_before: usize,
}

/// Collects lines until they complete a statement.
#[derive(Debug, Default)]
pub(super) struct Splitter {
    /// The unfinished statement. Its text is empty until the first token.
    pending: Statement,
    context: Context,
    lines: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Context {
    #[default]
    Code,
    /// Inside a string or a quoted name. A doubled quote ends it and starts it again.
    Quoted(char),
    LineComment,
    /// Inside this many nested block comments.
    BlockComment(usize),
}

impl Splitter {
    /// Adds a line, without its line ending. Returns the statements that it completes.
    pub(super) fn push(&mut self, line: &str) -> anyhow::Result<Vec<Statement>> {
        ensure!(
            self.pending.text.len() + line.len() <= STATEMENT_BYTES_MAX,
            "the statement in line {} is longer than 1 MiB; is a quote or a semicolon missing?",
            if self.is_empty() { self.lines } else { self.pending.lines_before } + 1
        );
        let mut complete = Vec::new();
        let mut characters = line.chars().chain(['\n']).peekable();
        while let Some(character) = characters.next() {
            let next = characters.peek().copied();
            let (context, takes_next) = self.context.after(character, next);
            let is_token = self.context == Context::Code
                && matches!(context, Context::Code | Context::Quoted(_))
                && !character.is_whitespace();
            self.context = context;
            let second = characters.next_if(|_| takes_next);
            if is_token && character == ';' {
                complete.extend(self.take());
            } else if is_token && self.pending.text.is_empty() {
                self.pending = Statement { text: character.into(), lines_before: self.lines };
            } else if !self.pending.text.is_empty() {
                self.pending.text.extend([character].into_iter().chain(second));
            }
        }
        self.lines += 1;
        Ok(complete)
    }

    /// Ends the input. Returns the last statement, if it lacks a semicolon.
    pub(super) fn finish(&mut self) -> anyhow::Result<Option<Statement>> {
        let last = self.take();
        // The node reports a quote or comment that is left open inside a statement.
        ensure!(last.is_some() || self.is_empty(), "the input ends inside a comment; add */");
        Ok(last)
    }

    /// Whether no statement or comment is unfinished.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.text.is_empty() && self.context == Context::Code
    }

    fn take(&mut self) -> Option<Statement> {
        let mut statement = std::mem::take(&mut self.pending);
        statement.text.truncate(statement.text.trim_end().len());
        (!statement.text.is_empty()).then_some(statement)
    }
}

impl Context {
    /// Returns the context after a character, and whether `next` is part of the same delimiter.
    fn after(self, character: char, next: Option<char>) -> (Self, bool) {
        match (self, character, next) {
            (Self::Code, '\'' | '"' | '`', _) => (Self::Quoted(character), false),
            (Self::Code, '-', Some('-')) => (Self::LineComment, true),
            (Self::Code, '/', Some('*')) => (Self::BlockComment(1), true),
            (Self::Quoted(quote), _, _) if character == quote => (Self::Code, false),
            (Self::LineComment, '\n', _) => (Self::Code, false),
            (Self::BlockComment(1), '*', Some('/')) => (Self::Code, true),
            (Self::BlockComment(depth), '*', Some('/')) => (Self::BlockComment(depth - 1), true),
            (Self::BlockComment(depth), '/', Some('*')) => (Self::BlockComment(depth + 1), true),
            _ => (self, false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(input: &str) -> anyhow::Result<Vec<Statement>> {
        let mut splitter = Splitter::default();
        let mut statements = Vec::new();
        for line in input.lines() {
            statements.extend(splitter.push(line)?);
        }
        statements.extend(splitter.finish()?);
        Ok(statements)
    }

    #[test]
    fn semicolons_in_quotes_and_comments_do_not_end_a_statement() {
        for text in [
            "a ';' b",
            "a 'it''s;\n\n;' b",
            "a \";'\" `;`",
            "a -- it's;\nb",
            "a /* ; /* ; */ ;\n' */ b",
            "a /*/ ; */ '--' '/*'",
        ] {
            let statements = split(&format!("{text};z")).expect("valid input");
            let texts: Vec<_> = statements.iter().map(|one| one.text.as_str()).collect();
            assert_eq!(texts, [text, "z"]);
        }
    }

    #[test]
    fn statements_start_at_their_first_token() {
        let statements = split("-- one\n;;\n/* é */ a;  b\nc; -- end").expect("valid input");
        let at = |text: &str| Statement { text: text.to_owned(), lines_before: 2 };
        assert_eq!(statements, [at("a"), at("b\nc")]);
    }

    #[test]
    fn open_comment_and_endless_statement_are_errors() {
        assert!(split("a; /* b;").is_err());
        let endless = format!("a;\n'{}", "long line\n".repeat(STATEMENT_BYTES_MAX / 9));
        assert!(split(&endless).is_err_and(|error| error.to_string().contains("line 2")));
    }
}
