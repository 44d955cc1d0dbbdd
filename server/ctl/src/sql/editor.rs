//! Line editing and the history of the shell.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use rustyline::error::ReadlineError;
use rustyline::{Behavior, Config, DefaultEditor};
use tokio::sync::Mutex;

use crate::output;

/// The maximum number of statements in the history.
const HISTORY_MAX: usize = 1_000;
/// Names the history file. An empty value keeps the history in memory.
const HISTORY_VARIABLE: &str = "SPRAWL_SQL_HISTORY";

/// The answer to a prompt.
pub(super) enum Input {
    Line(String),
    /// Ctrl-C, or input that is not text.
    Interrupted,
    End,
}

/// Reads lines from the terminal.
pub(super) struct Editor {
    terminal: Arc<Mutex<DefaultEditor>>,
    history_file: Option<PathBuf>,
    /// The other lines of a pasted or recalled text.
    pending: VecDeque<String>,
}

impl Editor {
    /// Opens the terminal, and loads the history of earlier shells.
    pub(super) fn open() -> anyhow::Result<Self> {
        let mut terminal = DefaultEditor::with_config(config()?)?;
        let history_file = match std::env::var_os(HISTORY_VARIABLE) {
            Some(path) => (!path.is_empty()).then(|| PathBuf::from(path)),
            None => std::env::home_dir().map(|home| home.join(".sprawl_sql_history")),
        };
        if let Some(path) = history_file.as_ref().filter(|path| path.exists())
            && let Err(error) = terminal.load_history(path)
        {
            output::warn(&format!("cannot read the history in {}: {error}", path.display()));
        }
        let terminal = Arc::new(Mutex::new(terminal));
        Ok(Self { terminal, history_file, pending: VecDeque::new() })
    }

    /// Reads on another thread, so that the runtime notices when a node closes an idle connection.
    pub(super) async fn read(&mut self, prompt: &'static str) -> anyhow::Result<Input> {
        if self.pending.is_empty() {
            let mut terminal = self.terminal.clone().lock_owned().await;
            match tokio::task::spawn_blocking(move || terminal.readline(prompt)).await? {
                Ok(text) => self.pending.extend(text.lines().map(str::to_owned)),
                Err(ReadlineError::Interrupted) => return Ok(Input::Interrupted),
                Err(ReadlineError::Eof) => return Ok(Input::End),
                Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::InvalidData => {
                    output::warn("the input is not UTF-8, and was discarded");
                    return Ok(Input::Interrupted);
                }
                Err(error) => return Err(error).context("cannot read the terminal"),
            }
        }
        Ok(Input::Line(self.pending.pop_front().unwrap_or_default()))
    }

    /// Adds a statement to the history, as one entry however many lines it has.
    pub(super) async fn remember(&mut self, statement: &str) {
        let may_end_in_comment = statement.lines().last().is_some_and(|line| line.contains("--"));
        let end = if may_end_in_comment { "\n;" } else { ";" };
        let mut terminal = self.terminal.lock().await;
        let added = terminal.add_history_entry(format!("{statement}{end}"));
        if let Some(path) = &self.history_file
            && let Err(error) = added.and_then(|_| terminal.append_history(path))
        {
            output::warn(&format!("cannot save the history in {}: {error}", path.display()));
            self.history_file = None;
        }
    }

    /// Drops the lines that were typed or pasted ahead, which must not run after Ctrl-C.
    pub(super) async fn discard_input(&mut self) -> anyhow::Result<()> {
        self.pending.clear();
        // The library has no other way to clear its buffer.
        let mut terminal = self.terminal.lock().await;
        let history = std::mem::take(terminal.history_mut());
        *terminal = DefaultEditor::with_history(config()?, history)?;
        Ok(())
    }
}

fn config() -> rustyline::Result<Config> {
    // Prompts stay out of a redirected standard output.
    Ok(Config::builder().max_history_size(HISTORY_MAX)?.behavior(Behavior::PreferTerm).build())
}
