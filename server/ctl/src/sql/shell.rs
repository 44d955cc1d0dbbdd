//! Reads statements from a terminal or a script, and runs each as soon as it is complete.

use std::io::{BufRead as _, BufReader, Read};

use anyhow::{Context as _, anyhow, ensure};
use sprawl_server_formats::text;
use tokio::sync::mpsc;

use super::session::{Ending, Interrupts, Session};
use super::splitter::{STATEMENT_BYTES_MAX, Splitter};
use crate::output;

/// The maximum number of lines that are read ahead.
const LINES_QUEUED_MAX: usize = 64;

const HELP: &str = "\
End each statement with a semicolon. Ctrl-C stops a query or clears the input; Ctrl-D exits.
  SELECT * FROM orders WHERE amount > 100 LIMIT 10;    query a topic or table once
  SELECT * FROM orders EMIT CHANGES;                   follow new rows
  CREATE STREAM | TABLE name AS SELECT ...;            start a job
  EXPLAIN statement;  DESCRIBE name;  SHOW JOBS | STREAMS | TABLES | FUNCTIONS;
  PAUSE JOB name;  RESUME JOB name;  DROP JOB name;";

/// The lines of the input, without their line endings.
type Lines = mpsc::Receiver<anyhow::Result<String>>;

/// Runs the statements of a script, up to the first error or Ctrl-C.
pub(super) async fn run_script(
    session: &Session<'_>,
    input: Box<dyn Read + Send>,
) -> anyhow::Result<()> {
    let (mut lines, mut interrupts) = (read_lines(input)?, Interrupts::listen()?);
    let mut splitter = Splitter::default();
    loop {
        let line = interrupts.cancel(lines.recv()).await.context("interrupted")?.transpose()?;
        let statements = match &line {
            Some(line) => splitter.push(line)?,
            None => splitter.finish()?.into_iter().collect(),
        };
        for statement in statements {
            if session.run(&statement, &mut interrupts).await? == Ending::Interrupted {
                return Ok(());
            }
        }
        if line.is_none() {
            return Ok(());
        }
    }
}

/// Prompts for statements until the input ends. An error or Ctrl-C returns to the prompt.
pub(super) async fn run_interactive(session: &Session<'_>) -> anyhow::Result<()> {
    let mut lines = read_lines(Box::new(std::io::stdin()))?;
    let (mut interrupts, mut splitter) = (Interrupts::listen()?, Splitter::default());
    eprintln!("End each statement with a semicolon. Type help for examples, or exit.");
    loop {
        if splitter.is_empty() {
            // Errors count lines from the start of the statement.
            splitter = Splitter::default();
        }
        eprint!("{}", if splitter.is_empty() { "sql> " } else { "  -> " });
        let ended = match interrupts.cancel(lines.recv()).await {
            None => Ok(Ending::Interrupted),
            Some(None) => break,
            Some(Some(Err(error))) => Err(error),
            Some(Some(Ok(line))) => {
                let word = line.trim().trim_end_matches(';').to_ascii_lowercase();
                match word.as_str() {
                    "exit" | "quit" | "\\q" if splitter.is_empty() => return Ok(()),
                    "help" | "\\?" if splitter.is_empty() => {
                        output::line(HELP).map(|()| Ending::Completed)
                    }
                    _ => run_line(session, &mut splitter, &line, &mut interrupts).await,
                }
            }
        };
        match ended {
            Ok(Ending::Completed) => {}
            Ok(Ending::Interrupted) => {
                eprintln!();
                // Lines that were typed or pasted ahead must not run after Ctrl-C.
                while lines.try_recv().is_ok() {}
                splitter = Splitter::default();
            }
            Err(error) => output::warn(&format!("{error:#}")),
        }
    }
    eprintln!();
    ensure!(splitter.is_empty(), "the last statement has no semicolon, and was not run");
    Ok(())
}

/// Runs the statements that a line completes.
async fn run_line(
    session: &Session<'_>,
    splitter: &mut Splitter,
    line: &str,
    interrupts: &mut Interrupts,
) -> anyhow::Result<Ending> {
    for statement in splitter.push(line).inspect_err(|_| *splitter = Splitter::default())? {
        if session.run(&statement, interrupts).await? == Ending::Interrupted {
            return Ok(Ending::Interrupted);
        }
    }
    Ok(Ending::Completed)
}

/// Reads on a thread of its own, because the runtime would wait for a blocked read at exit.
fn read_lines(input: Box<dyn Read + Send>) -> anyhow::Result<Lines> {
    let (sender, receiver) = mpsc::channel(LINES_QUEUED_MAX);
    let read = move || {
        let mut input = BufReader::new(input);
        for number in 1_u64.. {
            let mut bytes = Vec::new();
            // The splitter rejects a line that is cut off here.
            let limit = 2 * STATEMENT_BYTES_MAX as u64;
            let line = match input.by_ref().take(limit).read_until(b'\n', &mut bytes) {
                Ok(0) => return,
                Ok(_) => text::utf8(&bytes).map(|line| line.trim_end_matches(['\r', '\n']).into()),
                Err(error) => {
                    let _ = sender.blocking_send(Err(anyhow!("cannot read the input: {error}")));
                    return;
                }
            };
            let line = line.map_err(|cause| anyhow!("cannot read line {number}: {cause}"));
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new().spawn(read).context("cannot start a thread")?;
    Ok(receiver)
}
