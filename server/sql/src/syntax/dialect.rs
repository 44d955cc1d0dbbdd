//! The rules by which `sqlparser` reads Sprawl's expressions.

use std::cell::Cell;

use sqlparser::ast::{Expr, Value};
use sqlparser::dialect::{Dialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

/// The maximum number of operands that the parser reads, including those that it reads again after
/// backtracking. Some nested forms would otherwise take exponential time.
const OPERANDS_MAX: usize = 2 * crate::SQL_BYTES_MAX;

/// Standard SQL in which almost every keyword can name a field.
#[derive(Debug, Default)]
pub(super) struct StreamDialect {
    operands: Cell<usize>,
}

impl Dialect for StreamDialect {
    fn is_identifier_start(&self, character: char) -> bool {
        character.is_alphabetic() || character == '_'
    }

    fn is_identifier_part(&self, character: char) -> bool {
        character.is_alphanumeric() || character == '_'
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        true
    }

    fn supports_comma_separated_trim(&self) -> bool {
        true
    }

    fn allow_extract_single_quotes(&self) -> bool {
        true
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        // `parse_prefix` has already taken the keywords that name a field. Without a second attempt
        // as a name, the error inside a CASE or a CAST is the one reported.
        !matches!(keyword, Keyword::POSITION | Keyword::CEIL | Keyword::FLOOR)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        match parser.peek_token_ref().token {
            Token::Arrow | Token::LongArrow => Some(Ok(self.prec_value(Precedence::DoubleColon))),
            Token::StringConcat | Token::AtArrow | Token::ArrowAt => {
                Some(Ok(self.prec_value(Precedence::PlusMinus) - 1))
            }
            Token::Tilde
            | Token::TildeAsterisk
            | Token::ExclamationMarkTilde
            | Token::ExclamationMarkTildeAsterisk => {
                Some(Ok(self.prec_value(Precedence::PlusMinus) - 1))
            }
            _ => None,
        }
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        self.operands.set(self.operands.get() + 1);
        if self.operands.get() > OPERANDS_MAX {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        let [first, second] = parser.peek_tokens_ref();
        match (&first.token, &second.token) {
            // The sign belongs to the number, so that the smallest integer can be written.
            (Token::Minus, Token::Number(digits, is_long)) => {
                let number = Value::Number(format!("-{digits}"), *is_long).with_span(first.span);
                parser.advance_token();
                parser.advance_token();
                Some(Ok(Expr::Value(number)))
            }
            (Token::Word(word), next) if ends_expression(word.keyword, next) => {
                Some(parser.expected_ref("an expression", first))
            }
            (Token::Word(word), next) if names_field(word.keyword, next) => {
                Some(parser.parse_identifier().map(Expr::Identifier))
            }
            _ => None,
        }
    }
}

fn ends_expression(keyword: Keyword, next: &Token) -> bool {
    use Keyword::{AND, AS, DISTINCT, ELSE, FROM, HAVING, ON, OR, SELECT, THEN, WHEN, WHERE};
    [AND, AS, DISTINCT, ELSE, FROM, HAVING, ON, OR, SELECT, THEN, WHEN, WHERE].contains(&keyword)
        || matches!(next, Token::Word(next) if next.keyword == Keyword::BY)
}

fn names_field(keyword: Keyword, next: &Token) -> bool {
    match (keyword, next) {
        (Keyword::TRUE | Keyword::FALSE | Keyword::NULL | Keyword::CASE | Keyword::NOT, _)
        | (Keyword::CURRENT_DATE | Keyword::CURRENT_TIME | Keyword::CURRENT_TIMESTAMP, _)
        | (Keyword::LOCALTIME | Keyword::LOCALTIMESTAMP, _)
        | (Keyword::INTERVAL, Token::Number(..))
        | (Keyword::ARRAY, Token::LBracket)
        | (_, Token::LParen | Token::SingleQuotedString(_)) => false,
        (Keyword::TIMESTAMP, Token::Word(next)) => {
            !matches!(next.keyword, Keyword::WITH | Keyword::WITHOUT)
        }
        _ => true,
    }
}
