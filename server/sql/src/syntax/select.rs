//! Parses the clauses of `SELECT`.

use sqlparser::tokenizer::Token;

use super::from::from;
use super::reader::Reader;
use super::{Expression, Item, Located, Select, SortKey};
use crate::error::{Result, refuse};
use crate::statement::Direction;

/// Parses a `SELECT` up to the first token that it does not understand.
pub(super) fn select(reader: &mut Reader<'_>) -> Result<Select> {
    if reader.sees("WITH") {
        let hint = "create a job for each named query, and select from its name";
        return refuse(reader.at(), "common table expressions (WITH) are not supported", hint);
    }
    let first = branch(reader)?;
    let mut union = Vec::new();
    while reader.accept("UNION ALL") {
        union.push(branch(reader)?);
    }
    let order_by = if reader.accept("ORDER BY") { reader.list(sort_key)? } else { Vec::new() };
    let early_limit = limit(reader)?;
    let emit = if reader.accept("EMIT CHANGES") { Some(reader.settings()?) } else { None };
    let limit = if early_limit.is_some() { early_limit } else { limit(reader)? };
    Ok(Select { union, order_by, limit, emit, ..first })
}

/// Parses the clauses from SELECT to HAVING.
fn branch(reader: &mut Reader<'_>) -> Result<Select> {
    let at = reader.at();
    reader.expect("SELECT", "write SELECT columns FROM topic")?;
    let distinct = distinct(reader)?;
    let items = reader.list(item)?;
    reader.expect("FROM", "separate the columns with commas, and name a topic after FROM")?;
    let (from, join, unnest) = from(reader)?;
    let filter = if reader.accept("WHERE") { Some(reader.expression()?) } else { None };
    let group_by = if reader.accept("GROUP BY") { reader.list(group_key)? } else { Vec::new() };
    let having = if reader.accept("HAVING") { Some(reader.expression()?) } else { None };
    Ok(Select {
        at,
        distinct,
        items,
        from,
        join,
        unnest,
        filter,
        group_by,
        having,
        union: Default::default(),
        order_by: Vec::new(),
        limit: None,
        emit: None,
    })
}

fn distinct(reader: &mut Reader<'_>) -> Result<Option<Located<Vec<Expression>>>> {
    const HINT: &str = "write SELECT DISTINCT ON (a, b) columns";
    let at = reader.at();
    if !reader.accept("DISTINCT ON") {
        return Ok(reader.accept("DISTINCT").then_some(Located { at, value: Vec::new() }));
    }
    reader.expect_token(&Token::LParen, HINT)?;
    let value = reader.list(Reader::expression)?;
    reader.expect_token(&Token::RParen, HINT).map(|()| Some(Located { at, value }))
}

fn item(reader: &mut Reader<'_>) -> Result<Item> {
    let mut qualifier = Vec::new();
    while let Token::Word(word) = reader.peek(2 * qualifier.len())
        && *reader.peek(2 * qualifier.len() + 1) == Token::Period
    {
        qualifier.push(word.value.clone());
    }
    if *reader.peek(2 * qualifier.len()) != Token::Mul {
        return Ok(Item::Expression(Box::new(reader.expression()?), reader.alias()?));
    }
    let at = reader.at();
    (0..=2 * qualifier.len()).for_each(|_| reader.advance());
    Ok(Item::AllFields(Located { at, value: (!qualifier.is_empty()).then(|| qualifier.join(".")) }))
}

fn group_key(reader: &mut Reader<'_>) -> Result<Expression> {
    let is_call = *reader.peek(1) == Token::LParen;
    let is_set = is_call && (reader.sees("ROLLUP") || reader.sees("CUBE"));
    if is_set || reader.sees("GROUPING SETS") || reader.sees("ALL") {
        let message = "ALL, ROLLUP, CUBE and GROUPING SETS are not supported";
        return refuse(reader.at(), message, "list the expressions to group by");
    }
    reader.expression()
}

fn sort_key(reader: &mut Reader<'_>) -> Result<SortKey> {
    if reader.sees("ALL") {
        return refuse(reader.at(), "ORDER BY ALL is not supported", "list the columns to sort by");
    }
    let by = reader.expression()?;
    let is_descending = !reader.accept("ASC") && reader.accept("DESC");
    let direction = if is_descending { Direction::Descending } else { Direction::Ascending };
    let is_first = reader.accept("NULLS FIRST");
    let nulls_first = (is_first || reader.accept("NULLS LAST")).then_some(is_first);
    Ok(SortKey { by, direction, nulls_first })
}

fn limit(reader: &mut Reader<'_>) -> Result<Option<Located<u64>>> {
    let at = reader.at();
    if !reader.accept("LIMIT") {
        return Ok(None);
    }
    if let Token::Number(digits, false) = reader.peek(0)
        && let Ok(value) = digits.parse()
    {
        reader.advance();
        return Ok(Some(Located { at, value }));
    }
    Err(reader.unexpected("a number of rows", "write, for example, LIMIT 10"))
}
