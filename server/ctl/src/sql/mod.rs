//! `sprawlctl sql`: runs SQL statements from an argument, a file, a pipe or a shell.

mod diagnostic;
mod editor;
mod live;
mod script;
mod session;
mod shell;
mod splitter;

use std::io::{self, Cursor, IsTerminal as _, Read};
use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;

use crate::client::Client;
use crate::input_file;
use crate::output::Format;
use session::Session;

/// The arguments of `sql`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// A statement, or several separated by semicolons; defaults to standard input, which opens a
    /// shell on a terminal
    statement: Option<String>,
    /// Run the statements in this file, up to the first error
    #[arg(short, long, conflicts_with = "statement")]
    file: Option<PathBuf>,
    #[command(flatten)]
    encoding: input_file::EncodingOption,
    /// The position at which live queries (EMIT CHANGES) start reading; defaults to latest
    #[arg(long, value_name = "POSITION", value_parser = ["latest", "earliest"])]
    from: Option<String>,
    /// Stop each live query after this many rows
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Go on, and exit with 0, even if a result is cut short, has skipped rows or is stale
    #[arg(long)]
    allow_partial: bool,
}

/// Runs the statements, or the shell.
pub(crate) async fn sql(
    client: &Client,
    Arguments { statement, file, encoding, from, max, allow_partial }: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let script: Option<Box<dyn Read + Send>> = match (statement, file) {
        (Some(statement), _) => {
            ensure!(!statement.trim().is_empty(), "the statement is empty");
            ensure!(!encoding.is_given(), "--encoding applies to --file and standard input");
            Some(Box::new(Cursor::new(statement)))
        }
        (None, Some(file)) => Some(input_file::open(&file)?),
        (None, None) if io::stdin().is_terminal() => None,
        (None, None) => Some(Box::new(io::stdin())),
    };
    let session = Session { client, format, from, max, is_interactive: script.is_none() };
    match script {
        Some(script) => script::run(&session, encoding.decode(script), allow_partial).await,
        None => shell::run(&session).await.map(|()| true),
    }
}
