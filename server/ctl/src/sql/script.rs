//! Reads statements from a script, and runs each as soon as it is complete.

use std::io::{BufRead as _, BufReader, Read};

use anyhow::{Context as _, anyhow};
use tokio::sync::mpsc;

use super::session::{Ending, Interrupts, Outcome, Session};
use super::splitter::{STATEMENT_BYTES_MAX, Splitter};
use crate::input_file::Text;
use crate::output;

/// The maximum number of lines that are read ahead.
const LINES_QUEUED_MAX: usize = 64;

/// The lines of the input, without their line endings.
type Lines = mpsc::Receiver<anyhow::Result<String>>;

/// Runs the statements of a script, up to the first error, partial result or Ctrl-C. Returns
/// whether it succeeded.
pub(super) async fn run(
    session: &Session<'_>,
    input: Text<Box<dyn Read + Send>>,
    allow_partial: bool,
) -> anyhow::Result<bool> {
    let mut lines = read_lines(input)?;
    let mut interrupts = Interrupts::listen()?;
    let mut splitter = Splitter::default();
    let mut is_empty = true;
    loop {
        let line = interrupts.cancel(lines.recv()).await.context("interrupted")?.transpose()?;
        let statements = match &line {
            Some(line) => splitter.push(line)?,
            None => splitter.finish()?.into_iter().collect(),
        };
        is_empty &= statements.is_empty();
        for statement in statements {
            let Outcome { ending, is_whole } = session.run(&statement, &mut interrupts).await?;
            if !is_whole && !allow_partial {
                output::warn("the result is partial; --allow-partial accepts it");
                return Ok(false);
            }
            if ending == Ending::Interrupted {
                return Ok(true);
            }
        }
        if line.is_none() {
            if is_empty {
                output::warn("the input has no statement");
            }
            return Ok(true);
        }
    }
}

/// Reads on a thread of its own, because the runtime would wait for a blocked read at exit.
fn read_lines(input: Text<Box<dyn Read + Send>>) -> anyhow::Result<Lines> {
    let (sender, receiver) = mpsc::channel(LINES_QUEUED_MAX);
    let read = move || {
        let mut input = BufReader::new(input);
        loop {
            let mut bytes = Vec::new();
            // The splitter rejects a line that is cut off here.
            let limit = 2 * STATEMENT_BYTES_MAX as u64;
            let line = match input.by_ref().take(limit).read_until(b'\n', &mut bytes) {
                Ok(0) => return,
                Ok(_) => String::from_utf8_lossy(&bytes),
                Err(error) => {
                    let _ = sender.blocking_send(Err(anyhow!("cannot read the input: {error}")));
                    return;
                }
            };
            // Concatenated files have a byte order mark on later lines too.
            let line = line.trim_start_matches('\u{feff}').trim_end_matches('\n');
            if sender.blocking_send(Ok(line.to_owned())).is_err() {
                return;
            }
        }
    };
    std::thread::Builder::new().spawn(read).context("cannot start a thread")?;
    Ok(receiver)
}
