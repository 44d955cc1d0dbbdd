//! Parses FROM: its source, and the join or `UNNEST` that follows.

use sqlparser::tokenizer::Token;

use super::reader::Reader;
use super::{JoinClause, Relation, Unnest};
use crate::error::{FLINK_HINT, Result, refuse};

const UNNEST_HINT: &str = "write FROM topic CROSS JOIN UNNEST(array) AS element";

pub(super) fn from(
    reader: &mut Reader<'_>,
) -> Result<(Relation, Option<JoinClause>, Option<Unnest>)> {
    let from = relation(reader)?;
    let unnest = unnest(reader)?;
    let join = if unnest.is_none() { join(reader)? } else { None };
    let at = reader.at();
    if self::unnest(reader)?.is_some() || unnest.is_some() && join_words(reader).is_some() {
        let hint = "create a job for the first step, and select from its name";
        return refuse(at, "UNNEST cannot be combined with a join or another UNNEST", hint);
    }
    if join_words(reader).is_some() {
        let hint = format!("create a job for the first join and join its name, or {FLINK_HINT}");
        return refuse(at, "a statement can have only one join", hint);
    }
    if *reader.peek(0) == Token::Comma {
        let hint = format!("write JOIN … ON …; for more than two inputs, {FLINK_HINT}");
        return refuse(at, "a cross join is not supported", hint);
    }
    Ok((from, join, unnest))
}

fn relation(reader: &mut Reader<'_>) -> Result<Relation> {
    // In a declaration of columns, two words follow the parenthesis.
    let has_arguments = |reader: &Reader<'_>, at: usize| {
        let words = (reader.peek(at + 1), reader.peek(at + 2));
        *reader.peek(at) == Token::LParen && !matches!(words, (Token::Word(_), Token::Word(_)))
    };
    let is_history = has_arguments(reader, 1) && reader.accept("HISTORY");
    if is_history {
        reader.advance();
    }
    let name = reader.dotted_name("the name of a topic or a job")?;
    if is_history {
        reader.expect_token(&Token::RParen, "write HISTORY(topic)")?;
    }
    if has_arguments(reader, 0) {
        let hint = "name a topic; a window goes into GROUP BY: TUMBLE(time, INTERVAL '1' MINUTE)";
        let hint = if name.value.eq_ignore_ascii_case("UNNEST") { UNNEST_HINT } else { hint };
        return refuse(name.at, "functions in FROM are not supported", hint);
    }
    Ok(Relation { name, is_history, alias: reader.alias()?, columns: reader.column_types()? })
}

fn join(reader: &mut Reader<'_>) -> Result<Option<JoinClause>> {
    let Some(is_left) = join_words(reader) else { return Ok(None) };
    let relation = relation(reader)?;
    reader.expect("ON", "write JOIN topic ON left.key = right.key")?;
    Ok(Some(JoinClause { is_left, relation, on: reader.expression()? }))
}

/// The words that start a join, and whether it is a left join.
const JOINS: [(&str, bool); 4] =
    [("JOIN", false), ("INNER JOIN", false), ("LEFT JOIN", true), ("LEFT OUTER JOIN", true)];

fn join_words(reader: &mut Reader<'_>) -> Option<bool> {
    JOINS.into_iter().find(|(words, _)| reader.accept(words)).map(|(_, is_left)| is_left)
}

fn unnest(reader: &mut Reader<'_>) -> Result<Option<Unnest>> {
    let mut starts = |words: &str| {
        ["UNNEST (", "LATERAL UNNEST ("]
            .iter()
            .any(|call| reader.accept(&format!("{words} {call}")))
    };
    let join = JOINS.into_iter().find(|(words, _)| starts(words));
    if join.is_none() && !starts(",") && !starts("CROSS JOIN") {
        return Ok(None);
    }
    let array = reader.expression()?;
    reader.expect_token(&Token::RParen, UNNEST_HINT)?;
    let has_ordinal = reader.accept("WITH ORDINALITY");
    let alias = reader.alias()?.map_or("unnest".to_owned(), |alias| alias.value);
    let mut element = alias.clone();
    let mut ordinal = has_ordinal.then(|| "ordinality".to_owned());
    if reader.accept_token(&Token::LParen) {
        element = reader.identifier("a name for the element")?.value;
        if has_ordinal && reader.accept_token(&Token::Comma) {
            ordinal = Some(reader.identifier("a name for its position")?.value);
        }
        reader
            .expect_token(&Token::RParen, "write UNNEST(array) WITH ORDINALITY AS u(element, n)")?;
    }
    if join.is_some() {
        reader.expect("ON TRUE", "put conditions on the elements into WHERE")?;
    }
    let is_left = join.is_some_and(|(_, is_left)| is_left);
    Ok(Some(Unnest { array, is_left, alias, element, ordinal }))
}
