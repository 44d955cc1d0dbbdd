//! Parses the statements around `SELECT`.

use sprawl_core::ids::TopicName;
use sqlparser::tokenizer::Token;

use super::dialect::StreamDialect;
use super::reader::Reader;
use super::select::select;
use super::{Create, Name, Syntax};
use crate::JOB_NAME_BYTES_MAX;
use crate::error::{Result, quoted, refuse};
use crate::statement::{JobKind, Listing, Statement};

const CREATE_HINT: &str = "write CREATE STREAM or TABLE, then name [WITH (…)] AS SELECT …";

/// Parses exactly one statement, which may end with a semicolon.
pub(crate) fn parse(sql: &str) -> Result<Syntax> {
    let dialect = StreamDialect::default();
    let reader = &mut Reader::new(&dialect, sql)?;
    let syntax = if reader.accept("EXPLAIN") {
        let Some(explained) = planned(reader)? else {
            return Err(reader.unexpected("CREATE or SELECT", "for a job, write DESCRIBE name"));
        };
        Syntax::Explain(Box::new(explained))
    } else if let Some(syntax) = planned(reader)? {
        syntax
    } else {
        Syntax::Command(command(reader)?)
    };
    let hint = if reader.accept_token(&Token::SemiColon) {
        "send one statement at a time"
    } else {
        "the order of clauses is FROM, JOIN, WHERE, GROUP BY, HAVING, ORDER BY, LIMIT, EMIT CHANGES"
    };
    if *reader.peek(0) != Token::EOF {
        return Err(reader.unexpected("the end of the statement", hint));
    }
    Ok(syntax)
}

/// Parses a `CREATE` or a `SELECT`, if one comes next.
fn planned(reader: &mut Reader<'_>) -> Result<Option<Syntax>> {
    if reader.sees("SELECT") || reader.sees("WITH") {
        return Ok(Some(Syntax::Select(Box::new(select(reader)?))));
    }
    if !reader.accept("CREATE") {
        return Ok(None);
    }
    let or_replace = reader.accept("OR REPLACE");
    let Some(kind) = kind(reader) else {
        return Err(reader.unexpected("STREAM or TABLE", CREATE_HINT));
    };
    if or_replace && reader.sees("IF NOT EXISTS") {
        return refuse(
            reader.at(),
            "OR REPLACE and IF NOT EXISTS exclude each other",
            "remove one",
        );
    }
    let if_not_exists = reader.accept("IF NOT EXISTS");
    let name = job_name(reader)?;
    let options = reader.settings()?;
    reader.expect("AS", CREATE_HINT)?;
    let select = select(reader)?;
    Ok(Some(Syntax::Create(Box::new(Create {
        kind,
        or_replace,
        if_not_exists,
        name,
        options,
        select,
    }))))
}

fn command(reader: &mut Reader<'_>) -> Result<Statement> {
    if reader.accept("SHOW") {
        let listings = [
            ("JOBS", Listing::Jobs),
            ("STREAMS", Listing::Streams),
            ("TABLES", Listing::Tables),
            ("FUNCTIONS", Listing::Functions),
        ];
        let listing = listings.into_iter().find(|(word, _)| reader.accept(word));
        return listing.map(|(_, listing)| Statement::Show(listing)).ok_or_else(|| {
            reader.unexpected("JOBS, STREAMS, TABLES or FUNCTIONS", "write, for example, SHOW JOBS")
        });
    }
    if reader.accept("DESCRIBE") {
        return Ok(Statement::Describe(job_name(reader)?.value));
    }
    if reader.accept("PAUSE") {
        reader.expect("JOB", "write PAUSE JOB name")?;
        return Ok(Statement::Pause(job_name(reader)?.value));
    }
    if reader.accept("RESUME") {
        reader.expect("JOB", "write RESUME JOB name")?;
        return Ok(Statement::Resume(job_name(reader)?.value));
    }
    if reader.accept("DROP") {
        let kind = kind(reader);
        if kind.is_none() && !reader.accept("JOB") {
            return Err(reader.unexpected("STREAM, TABLE or JOB", "write DROP JOB name"));
        }
        let if_exists = reader.accept("IF EXISTS");
        return Ok(Statement::Drop { name: job_name(reader)?.value, kind, if_exists });
    }
    let hint = "a statement starts with SELECT, CREATE, EXPLAIN, SHOW, DESCRIBE, PAUSE, RESUME or \
                DROP; to change rows, publish messages";
    Err(reader.unexpected("a statement", hint))
}

fn kind(reader: &mut Reader<'_>) -> Option<JobKind> {
    if reader.accept("STREAM") {
        return Some(JobKind::Stream);
    }
    reader.accept("TABLE").then_some(JobKind::Table)
}

fn job_name(reader: &mut Reader<'_>) -> Result<Name> {
    let name = reader.dotted_name("the name of a job")?;
    let is_valid = name.value.parse::<TopicName>().is_ok_and(|topic| !topic.is_system());
    if !is_valid || name.value.len() > JOB_NAME_BYTES_MAX {
        let hint = format!(
            "use 1 to {JOB_NAME_BYTES_MAX} ASCII letters, digits, _, - and single inner dots, and \
             do not start with _"
        );
        return refuse(name.at, format!("{} is not a valid job name", quoted(&name.value)), hint);
    }
    Ok(name)
}
