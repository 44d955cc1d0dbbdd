//! Prompts for statements on a terminal, and runs each as soon as it is complete.

use anyhow::ensure;

use super::editor::{Editor, Input};
use super::session::{Ending, Interrupts, Session};
use super::splitter::Splitter;
use crate::output;

const HELP: &str = "\
End each statement with a semicolon. Ctrl-C stops a query or clears the input; Ctrl-D exits.
Up and Down recall earlier statements, and Ctrl-R searches them.
  SELECT * FROM orders WHERE amount > 100 LIMIT 10;    query a topic or table once
  SELECT * FROM orders EMIT CHANGES;                   follow new rows
  CREATE STREAM | TABLE name AS SELECT ...;            start a job
  EXPLAIN statement;  DESCRIBE name;  SHOW JOBS | STREAMS | TABLES | FUNCTIONS;
  PAUSE JOB name;  RESUME JOB name;  DROP JOB name;";

/// Prompts for statements until the input ends. An error or Ctrl-C returns to the prompt.
pub(super) async fn run(session: &Session<'_>) -> anyhow::Result<()> {
    let mut editor = Editor::open()?;
    let mut interrupts = Interrupts::listen()?;
    let mut splitter = Splitter::default();
    eprintln!("End each statement with a semicolon. Type help for examples, or exit.");
    loop {
        if splitter.is_empty() {
            // Errors count lines from the start of the statement.
            splitter = Splitter::default();
        }
        let input = editor.read(if splitter.is_empty() { "sql> " } else { "  -> " }).await?;
        // On a terminal without line editing, Ctrl-C is a signal that does not end the read.
        if interrupts.cancel(async {}).await.is_none() {
            splitter = Splitter::default();
        }
        let ended = match input {
            Input::End => break,
            Input::Interrupted => Ok(Ending::Interrupted),
            Input::Line(line) => {
                match line.trim().trim_end_matches(';').to_ascii_lowercase().as_str() {
                    "exit" | "quit" | "\\q" if splitter.is_empty() => return Ok(()),
                    "help" | "\\?" if splitter.is_empty() => {
                        output::line(HELP).map(|()| Ending::Completed)
                    }
                    _ => {
                        run_line(session, &mut splitter, &mut editor, &line, &mut interrupts).await
                    }
                }
            }
        };
        match ended {
            Ok(Ending::Completed) => {}
            Ok(Ending::Interrupted) => {
                editor.discard_input().await?;
                splitter = Splitter::default();
            }
            Err(error) => output::warn(&format!("{error:#}")),
        }
    }
    ensure!(splitter.is_empty(), "the last statement has no semicolon, and was not run");
    Ok(())
}

/// Runs the statements that a line completes.
async fn run_line(
    session: &Session<'_>,
    splitter: &mut Splitter,
    editor: &mut Editor,
    line: &str,
    interrupts: &mut Interrupts,
) -> anyhow::Result<Ending> {
    for statement in splitter.push(line).inspect_err(|_| *splitter = Splitter::default())? {
        editor.remember(&statement.text).await;
        if session.run(&statement, interrupts).await?.ending == Ending::Interrupted {
            eprintln!();
            return Ok(Ending::Interrupted);
        }
    }
    Ok(Ending::Completed)
}
