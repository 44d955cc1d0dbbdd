//! Reads words, names and expressions, and words the errors of `sqlparser`.

use sqlparser::ast::{DataType, Ident};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer, TokenizerError, Whitespace};

use super::dialect::StreamDialect;
use super::{Expression, Located, Name, Setting};
use crate::DEPTH_MAX;
use crate::error::{FLINK_HINT, Result, SqlError, error, quoted, refuse, shortened};

const SYNTAX_HINT: &str = "check the commas and parentheses; write text in single quotes, and a \
                           name that is a keyword in double quotes";
const OWN_JOB_HINT: &str = "create a job for the inner query, and select from its name";
const JOIN_HINT: &str =
    "write JOIN or LEFT JOIN with an ON condition; for RIGHT JOIN, swap the sides";

/// The words that begin an unsupported clause, the name of the clause, and a hint.
const UNSUPPORTED: [(&[&str], &str, &str); 9] = [
    (&["UNION"], "", "write UNION ALL, before ORDER BY and LIMIT; DISTINCT removes duplicates"),
    (
        &["INTERSECT", "EXCEPT", "MINUS"],
        "",
        "run the queries separately, and list the columns that you need",
    ),
    (&["RIGHT", "FULL", "CROSS", "NATURAL", "OUTER", "SEMI", "ANTI", "ASOF"], " JOIN", JOIN_HINT),
    (&["USING", "LATERAL"], "", JOIN_HINT),
    (&["OFFSET", "FETCH"], "", "use LIMIT, and a WHERE condition to skip rows"),
    (&["WINDOW", "QUALIFY"], "", FLINK_HINT),
    (&["PARTITION"], "", "use GROUP BY, or the option key of a job"),
    (&["INTO"], "", "use CREATE STREAM name AS SELECT …"),
    (&["ISNULL", "NOTNULL"], "", "write IS NULL or IS NOT NULL"),
];
/// The other words that are an alias only after AS.
const CLAUSE_WORDS: [&str; 15] = [
    "AS", "EMIT", "END", "FOR", "FROM", "GROUP", "HAVING", "INNER", "JOIN", "LEFT", "LIMIT", "ON",
    "ORDER", "WHERE", "WITH",
];

/// The unread tokens of a statement.
pub(super) struct Reader<'a> {
    parser: Parser<'a>,
    /// The position after the last token.
    end: Location,
}

impl<'a> Reader<'a> {
    pub(super) fn new(dialect: &'a StreamDialect, sql: &str) -> Result<Self> {
        let mut tokens = tokenize(dialect, sql)
            .map_err(|bad| error(bad.location, reword(&bad.message), SYNTAX_HINT))?;
        tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
        check_scope(&tokens)?;
        let is_subquery =
            |two: &&[TokenWithSpan]| two[0] == Token::LParen && is_word(&two[1].token, "SELECT");
        let has_with = tokens.first().is_some_and(|first| is_word(&first.token, "WITH"));
        if let Some(subquery) = tokens.windows(2).find(is_subquery)
            && !has_with
        {
            let hint = format!("{OWN_JOB_HINT}; or {FLINK_HINT}");
            return refuse(subquery[1].span.start, "subqueries are not supported", hint);
        }
        let end = tokens.last().map_or(Location::new(1, 1), |token| token.span.end);
        // A level of an expression can take three of the parser: an operator, NOT and parentheses.
        let parser = Parser::new(dialect).with_recursion_limit(3 * DEPTH_MAX);
        Ok(Self { parser: parser.with_tokens_with_locations(tokens), end })
    }

    /// The position of the next token.
    pub(super) fn at(&self) -> Location {
        let next = self.parser.peek_token_ref();
        if next.token == Token::EOF { self.end } else { next.span.start }
    }

    pub(super) fn peek(&self, ahead: usize) -> &Token {
        // The tokens have no white space, so they can be indexed in constant time.
        &self.parser.token_at(self.parser.index() + ahead).token
    }

    pub(super) fn advance(&mut self) {
        self.parser.advance_token();
    }

    /// Whether the next tokens are these words, commas and `(`, which are separated by spaces.
    pub(super) fn sees(&self, words: &str) -> bool {
        words.split(' ').enumerate().all(|(ahead, word)| match word {
            "," => *self.peek(ahead) == Token::Comma,
            "(" => *self.peek(ahead) == Token::LParen,
            _ => is_word(self.peek(ahead), word),
        })
    }

    /// Skips the words if they come next.
    pub(super) fn accept(&mut self, words: &str) -> bool {
        let is_next = self.sees(words);
        if is_next {
            words.split(' ').for_each(|_| self.advance());
        }
        is_next
    }

    /// Skips the token if it comes next.
    pub(super) fn accept_token(&mut self, token: &Token) -> bool {
        self.parser.consume_token(token)
    }

    pub(super) fn expect(&mut self, words: &str, hint: &str) -> Result<()> {
        if self.accept(words) { Ok(()) } else { Err(self.unexpected(words, hint)) }
    }

    /// Describes the next token as an error.
    pub(super) fn unexpected(&self, expected: &str, hint: &str) -> SqlError {
        for (words, suffix, hint) in UNSUPPORTED {
            if let Some(word) = words.iter().find(|word| self.sees(word)) {
                return error(self.at(), format!("{word}{suffix} is not supported"), hint);
            }
        }
        let found = match self.peek(0) {
            Token::EOF => "the end of the statement".to_owned(),
            token => quoted(&token.to_string()),
        };
        error(self.at(), format!("expected {expected}, found {found}"), hint)
    }

    /// Reads a list that is separated by commas.
    pub(super) fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept_token(&Token::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(super) fn expression(&mut self) -> Result<Expression> {
        let at = self.at();
        Ok(Located { at, value: self.parse(Parser::parse_expr)? })
    }

    /// Reads `(name type, …)`, if it comes next.
    pub(super) fn column_types(&mut self) -> Result<Vec<(Ident, DataType)>> {
        if !self.accept_token(&Token::LParen) {
            return Ok(Vec::new());
        }
        let columns = self.list(|reader| {
            Ok((reader.parse(Parser::parse_identifier)?, reader.parse(Parser::parse_data_type)?))
        })?;
        let hint = "write FROM topic (id BIGINT, price DECIMAL(10, 2))";
        self.expect_token(&Token::RParen, hint).map(|()| columns)
    }

    fn parse<T>(
        &mut self,
        part: impl FnOnce(&mut Parser<'a>) -> std::result::Result<T, ParserError>,
    ) -> Result<T> {
        let at = self.at();
        match part(&mut self.parser) {
            Ok(value) => Ok(value),
            Err(ParserError::RecursionLimitExceeded) => Err(too_deep(at)),
            Err(ParserError::ParserError(text) | ParserError::TokenizerError(text)) => {
                let (message, at) = split_location(&text).unwrap_or((&text, self.end));
                refuse(at, reword(message), SYNTAX_HINT)
            }
        }
    }

    /// Reads one word, quoted or not.
    pub(super) fn identifier(&mut self, expected: &str) -> Result<Name> {
        let Token::Word(word) = self.peek(0) else {
            let hint =
                "a name with other characters than letters, digits and _ needs double quotes";
            return Err(self.unexpected(expected, hint));
        };
        let name = Located { at: self.at(), value: word.value.clone() };
        self.advance();
        Ok(name)
    }

    /// Reads the name of a topic or a job, which may have dots.
    pub(super) fn dotted_name(&mut self, expected: &str) -> Result<Name> {
        let mut name = self.identifier(expected)?;
        while self.accept_token(&Token::Period) {
            name.value = format!("{}.{}", name.value, self.identifier(expected)?.value);
        }
        if matches!(self.peek(0), Token::Minus | Token::Number(..)) {
            let hint = "put a name with - or with a numeric level in double quotes: \"my-topic.1\"";
            return Err(self.unexpected("the end of the name", hint));
        }
        Ok(name)
    }

    /// Reads `[AS] alias`, if it comes next.
    pub(super) fn alias(&mut self) -> Result<Option<Name>> {
        let mut reserved = UNSUPPORTED.iter().flat_map(|(words, ..)| *words).chain(&CLAUSE_WORDS);
        let is_bare = matches!(self.peek(0), Token::Word(_)) && !reserved.any(|w| self.sees(w));
        if is_bare || self.accept("AS") {
            return self.identifier("an alias").map(Some);
        }
        Ok(None)
    }

    /// Reads `WITH (name = value, …)`, if it comes next.
    pub(super) fn settings(&mut self) -> Result<Vec<Setting>> {
        const HINT: &str = "write WITH (name = 'value', …)";
        if !self.accept("WITH") {
            return Ok(Vec::new());
        }
        self.expect_token(&Token::LParen, HINT)?;
        let settings = self.list(|reader| {
            let mut name = reader.identifier("the name of an option")?;
            name.value.make_ascii_lowercase();
            reader.expect_token(&Token::Eq, HINT)?;
            let value = match reader.peek(0) {
                Token::SingleQuotedString(text) | Token::Number(text, false) => text.clone(),
                Token::Word(word) => word.value.clone(),
                _ => return Err(reader.unexpected("a value", HINT)),
            };
            let value = Located { at: reader.at(), value };
            reader.advance();
            Ok(Setting { name, value })
        })?;
        self.expect_token(&Token::RParen, HINT).map(|()| settings)
    }

    pub(super) fn expect_token(&mut self, token: &Token, hint: &str) -> Result<()> {
        if self.accept_token(token) {
            return Ok(());
        }
        Err(self.unexpected(&quoted(&token.to_string()), hint))
    }
}

/// The error of an expression beyond [`DEPTH_MAX`].
pub(crate) fn too_deep(at: Location) -> SqlError {
    let message = format!("the expression is nested more than {DEPTH_MAX} levels deep");
    error(at, message, "simplify it, or compute a part of it in another job")
}

/// `sqlparser` ends a comment only at LF, so with CR line ends it would swallow later clauses.
fn tokenize(
    dialect: &StreamDialect,
    sql: &str,
) -> std::result::Result<Vec<TokenWithSpan>, TokenizerError> {
    let tokens = Tokenizer::new(dialect, sql).tokenize_with_location()?;
    let spans_lines = |token: &TokenWithSpan| match &token.token {
        Token::Whitespace(Whitespace::SingleLineComment { comment, .. }) => {
            comment.trim_end().contains('\r')
        }
        _ => false,
    };
    if !tokens.iter().any(spans_lines) {
        return Ok(tokens);
    }
    Tokenizer::new(dialect, &sql.replace("\r\n", "\n").replace('\r', "\n")).tokenize_with_location()
}

/// Refuses what is left to Flink. It comes first, because these clauses are usually in a subquery,
/// whose error would suggest a remedy that does not help.
fn check_scope(tokens: &[TokenWithSpan]) -> Result<()> {
    for (index, three) in tokens.windows(3).enumerate() {
        let is_clause = |word| is_word(&three[1].token, word) && three[2] == Token::LParen;
        if is_clause("MATCH_RECOGNIZE") {
            let message = "pattern matching (MATCH_RECOGNIZE) is not supported";
            return refuse(three[1].span.start, message, FLINK_HINT);
        }
        let is_nested = || {
            tokens
                .windows(2)
                .take(index)
                .any(|two| two[0] == Token::LParen && is_word(&two[1].token, "SELECT"))
        };
        if is_clause("OVER") && three[0] == Token::RParen && is_nested() {
            let hint = format!("use DISTINCT ON for the first row of each key, or {FLINK_HINT}");
            return refuse(three[1].span.start, "window functions (OVER) are not supported", hint);
        }
    }
    Ok(())
}

fn is_word(token: &Token, text: &str) -> bool {
    let Token::Word(word) = token else { return false };
    word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text)
}

/// Separates the position from a message of `sqlparser`, which has none at the end of the text.
fn split_location(text: &str) -> Option<(&str, Location)> {
    let (message, location) = text.rsplit_once(" at Line: ")?;
    let (line, column) = location.split_once(", Column: ")?;
    Some((message, Location::new(line.parse().ok()?, column.parse().ok()?)))
}

/// Puts a message of `sqlparser` into the style of the others.
fn reword(message: &str) -> String {
    let message = shortened(message, 200)
        .replacen("Expected: ", "expected ", 1)
        .replacen("found: EOF", "found the end of the statement", 1)
        .replacen("found: ", "found ", 1);
    let mut characters = message.chars();
    characters.next().into_iter().flat_map(char::to_lowercase).chain(characters).collect()
}
