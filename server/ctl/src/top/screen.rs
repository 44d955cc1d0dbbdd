//! Draws on the alternate screen of a terminal, and restores the terminal afterwards.

use std::io::{self, Read as _, Write as _};

use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use tokio::sync::mpsc;

use super::frame::Line;

/// Switches to the alternate screen, hides the cursor, and turns line wrapping off.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Undoes `ENTER`.
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// The columns and rows of a terminal that does not report its size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);
/// The value that disables a special character of the terminal.
const DISABLED: u8 = if cfg!(target_os = "linux") { 0 } else { 0xff };

/// The terminal, while `top` uses all of it. Dropping it restores the terminal.
pub(super) struct Screen {
    /// The original input settings; `None` if the keyboard is not ours.
    saved: Option<Termios>,
    quit: mpsc::Receiver<()>,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        let is_foreground = termios::tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp());
        let saved = if is_foreground { termios::tcgetattr(io::stdin()).ok() } else { None };
        let (sender, quit) = mpsc::channel(1);
        let screen = Self { saved, quit };
        if let Some(mut settings) = screen.saved.clone() {
            settings.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            settings.special_codes[SpecialCodeIndex::VMIN] = 1;
            settings.special_codes[SpecialCodeIndex::VTIME] = 0;
            // Suspending would leave the shell on the alternate screen.
            settings.special_codes[SpecialCodeIndex::VSUSP] = DISABLED;
            termios::tcsetattr(io::stdin(), OptionalActions::Now, &settings)?;
            // The runtime would wait for a blocking task of its own, so this is a plain thread.
            std::thread::Builder::new().spawn(move || {
                let mut keys = io::stdin().lock().bytes().map_while(Result::ok);
                if keys.any(|key| key.eq_ignore_ascii_case(&b'q')) {
                    let _ = sender.try_send(());
                }
            })?;
        }
        write(ENTER)?;
        Ok(screen)
    }

    /// Completes when the user presses `q`.
    pub(super) async fn quit_key(&mut self) {
        if self.quit.recv().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the number of lines above the footer.
    pub(super) fn body_height(&self) -> usize {
        size().1 - 1
    }

    /// Replaces the contents of the screen. The text must be free of control characters.
    pub(super) fn draw(&self, lines: &[Line], footer: &str) -> io::Result<()> {
        let (width, height) = size();
        let mut frame = String::new();
        for row in 1..=height {
            let (text, style) = match lines.get(row - 1) {
                _ if row == height => (footer, "\x1b[1m"),
                Some(line) => (line.text.as_str(), if line.is_title { "\x1b[7m" } else { "" }),
                None => ("", ""),
            };
            frame += &format!("\x1b[{row};1H{style}{text:width$.width$}\x1b[0m");
        }
        write(&frame)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A failure means that the terminal is gone.
        let _ = write(LEAVE);
        if let Some(saved) = &self.saved {
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Flush, saved);
        }
    }
}

/// Returns the columns and rows of the terminal. Neither is zero.
fn size() -> (usize, usize) {
    let size = termios::tcgetwinsize(io::stdout()).ok();
    let size = size.filter(|size| size.ws_col > 0 && size.ws_row > 0);
    size.map_or(DEFAULT_SIZE, |size| (size.ws_col.into(), size.ws_row.into()))
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
