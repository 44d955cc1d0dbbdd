//! Starts a node, and reads its addresses from its startup line.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::process::Process;

/// A node that listens, and may not be ready yet. Dropping it kills it.
#[derive(Debug)]
#[non_exhaustive]
pub struct NodeProcess {
    /// The process that the command started.
    pub process: Process,
    /// The HTTP address, as `host:port`.
    pub address: String,
    /// The startup line that the node printed.
    pub line: String,
}

impl NodeProcess {
    /// Runs a command that starts a node, and waits for its startup line. The log goes to the
    /// command's standard error.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started, or does not print an HTTP address first.
    pub fn launch(command: &mut Command) -> io::Result<Self> {
        let mut process = Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
        let mut line = String::new();
        BufReader::new(process.stdout.take().expect("the stream is piped")).read_line(&mut line)?;
        let Some(address) = address_in(&line, "HTTP").map(str::to_owned) else {
            return Err(io::Error::other(format!("the node did not start; it printed {line:?}")));
        };
        Ok(Self { process, address, line })
    }

    /// Returns the `host:port` of the listener `health`, `Kafka`, `MQTT` or `gRPC`, if it is on.
    #[must_use]
    pub fn listener(&self, name: &str) -> Option<&str> {
        address_in(&self.line, name)
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

fn address_in<'a>(line: &'a str, listener: &str) -> Option<&'a str> {
    let url =
        line.split(", ").find_map(|part| part.strip_prefix(listener)?.strip_prefix(" on "))?;
    url.rsplit("://").next()
}
