//! Reads passwords from the terminal without echo, or from standard input. A password is never an
//! argument, which the process list and the shell's history would show.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use anyhow::{Context as _, anyhow, ensure};
use rustix::termios::{self, LocalModes, OptionalActions};
use sprawl_io::text;

/// The maximum number of bytes that are read for one password; more than a node accepts.
const LINE_BYTES_MAX: u64 = 4 << 10;

/// Reads an existing password. `what` names it in the prompt and in errors.
pub(super) fn read(what: &str) -> anyhow::Result<String> {
    let input = io::stdin();
    if !input.is_terminal() {
        return read_line(what);
    }
    let original = termios::tcgetattr(&input).context("cannot read the terminal's settings")?;
    let mut silent = original.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    termios::tcsetattr(&input, OptionalActions::Now, &silent).context("cannot turn echo off")?;
    eprint!("Enter the {what}: ");
    let password = read_line(what);
    eprintln!();
    termios::tcsetattr(&input, OptionalActions::Now, &original).context("cannot turn echo on")?;
    password
}

/// Reads a new password. A terminal asks for it twice.
pub(super) fn read_new() -> anyhow::Result<String> {
    let password = read("new password")?;
    if io::stdin().is_terminal() {
        ensure!(read("new password again")? == password, "the passwords differ");
    }
    Ok(password)
}

fn read_line(what: &str) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let read = io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
    read.context("cannot read standard input")?;
    let line = text::decode(&bytes).map_err(|cause| anyhow!("cannot read the {what}: {cause}"))?;
    let password = line.trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty(), "the {what} is empty; type it, or pipe it to standard input");
    Ok(password.to_owned())
}
