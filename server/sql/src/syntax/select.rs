//! Parses the clauses of `SELECT`.

use sqlparser::tokenizer::Token;

use super::reader::Reader;
use super::{Expression, Item, JoinClause, Located, Relation, Select};
use crate::error::{Result, refuse};
use crate::statement::Direction;

/// Parses a `SELECT` up to the first token that it does not understand.
pub(super) fn select(reader: &mut Reader<'_>) -> Result<Select> {
    if reader.sees("WITH") {
        let hint = "create a job for each named query, and select from its name";
        return refuse(reader.at(), "common table expressions (WITH) are not supported", hint);
    }
    reader.expect("SELECT", "write SELECT columns FROM topic")?;
    if reader.sees("DISTINCT") {
        return refuse(reader.at(), "SELECT DISTINCT is not supported", "GROUP BY the columns");
    }
    let items = reader.list(item)?;
    reader.expect("FROM", "separate the columns with commas, and name a topic after FROM")?;
    let from = relation(reader)?;
    let join = join(reader)?;
    let filter = reader.accept("WHERE").then(|| reader.expression()).transpose()?;
    let group_by = if reader.accept("GROUP BY") { reader.list(group_key)? } else { Vec::new() };
    let having = reader.accept("HAVING").then(|| reader.expression()).transpose()?;
    let order_by = if reader.accept("ORDER BY") { reader.list(sort_key)? } else { Vec::new() };
    let early_limit = limit(reader)?;
    let emit = reader.accept("EMIT CHANGES").then(|| reader.settings()).transpose()?;
    let limit = if early_limit.is_some() { early_limit } else { limit(reader)? };
    Ok(Select { items, from, join, filter, group_by, having, order_by, limit, emit })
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

fn relation(reader: &mut Reader<'_>) -> Result<Relation> {
    let name = reader.dotted_name("the name of a topic or a job")?;
    if *reader.peek(0) == Token::LParen {
        let hint = "name a topic; a window goes into GROUP BY: TUMBLE(time, INTERVAL '1' MINUTE)";
        return refuse(name.at, "functions in FROM are not supported", hint);
    }
    let relation = Relation { name, alias: reader.alias()? };
    if *reader.peek(0) == Token::Comma {
        return refuse(reader.at(), "a cross join is not supported", "write JOIN … ON …");
    }
    Ok(relation)
}

fn join(reader: &mut Reader<'_>) -> Result<Option<JoinClause>> {
    let Some(is_left) = join_words(reader) else { return Ok(None) };
    let relation = relation(reader)?;
    reader.expect("ON", "write JOIN topic ON left.key = right.key")?;
    let (on, at) = (reader.expression()?, reader.at());
    if join_words(reader).is_some() {
        let hint = "create a job for the first join, and join its name with the next topic";
        return refuse(at, "a statement can have only one join", hint);
    }
    Ok(Some(JoinClause { is_left, relation, on }))
}

/// Skips the words that start a join. Returns whether it is a left join.
fn join_words(reader: &mut Reader<'_>) -> Option<bool> {
    if reader.accept("JOIN") || reader.accept("INNER JOIN") {
        return Some(false);
    }
    (reader.accept("LEFT JOIN") || reader.accept("LEFT OUTER JOIN")).then_some(true)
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

fn sort_key(reader: &mut Reader<'_>) -> Result<(Expression, Direction)> {
    if reader.sees("ALL") {
        return refuse(reader.at(), "ORDER BY ALL is not supported", "list the columns to sort by");
    }
    let expression = reader.expression()?;
    let is_descending = !reader.accept("ASC") && reader.accept("DESC");
    reader.accept(if is_descending { "NULLS LAST" } else { "NULLS FIRST" });
    if reader.sees("NULLS") {
        let hint = "sort by `x IS NULL` first to move NULL to the other end";
        return refuse(reader.at(), "NULL always sorts as the smallest value", hint);
    }
    Ok((expression, if is_descending { Direction::Descending } else { Direction::Ascending }))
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
