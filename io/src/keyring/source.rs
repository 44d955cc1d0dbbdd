//! Reads root keys from a file or from the output of a command, and reloads them.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use rustix::process::{Pid, Signal, kill_process_group};

use super::error::EncryptionError;
use super::root_keys::{ROOT_KEYS_MAX, RootKeys};
use super::secret::KEY_BYTES;
use super::{KeySource, Keyring};
use crate::reload::Requests;

/// Maximum size of a key file, or of the output of a key command.
const TEXT_BYTES_MAX: u64 = 64 << 10;
/// The time that a key command has to finish.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which a key file is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The hint that follows an error in the text.
const EXPECTED: &str = "expected one key of 32 bytes per line, in base64 or hexadecimal, as \
     printed by `sprawlctl encryption generate-key`";

/// The reason why a source gave no root keys. It never quotes the text.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Read(io::Error),
    #[error("it is not UTF-8; {EXPECTED}")]
    NotUtf8,
    #[error("line {0} is not a key; {EXPECTED}")]
    InvalidLine(usize),
    #[error("it has no key; {EXPECTED}")]
    NoKey,
    #[error("it has {0} keys; the limit is {ROOT_KEYS_MAX}")]
    TooManyKeys(usize),
}

/// Returns a new random root key, as a line of a key file without the line break.
///
/// # Errors
///
/// Fails if the operating system provides no random bytes.
pub fn generate_root_key() -> Result<String, EncryptionError> {
    Ok(STANDARD.encode(KeySource::entropy()?))
}

impl KeySource {
    /// Reads the root keys.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, the command fails, or the text is invalid. The error never
    /// quotes the text or the command.
    pub async fn load(&self) -> Result<RootKeys, EncryptionError> {
        let source = self.clone();
        let read = tokio::task::spawn_blocking(move || match &source {
            Self::File(path) => File::open(path).and_then(read_limited),
            Self::Command(command) => run(command),
        });
        let text = read.await.map_err(io::Error::other).flatten();
        let keys = text.map_err(LoadError::Read).and_then(|text| parse(&text));
        keys.map_err(|reason| {
            EncryptionError::Source(format!("cannot get the root key from {self}: {reason}"))
        })
    }

    pub(crate) fn entropy() -> Result<[u8; 32], EncryptionError> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).map_err(|error| {
            EncryptionError::Source(format!("cannot get random bytes from the system: {error}"))
        })?;
        Ok(bytes)
    }
}

impl Keyring {
    /// Sets the source that [`reload`](Self::reload) reads. A file is also polled, for as long as
    /// the keyring exists. A command runs again at each reload request.
    pub(crate) fn follow(&self, source: KeySource) {
        // A pipe, as from process substitution, can be read only once.
        if matches!(&source, KeySource::File(path) if !path.is_file()) {
            return;
        }
        let is_command = matches!(source, KeySource::Command(_));
        if self.0.source.set(source.into()).is_err() {
            return;
        }
        let shared = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            let mut requests = Requests::subscribe();
            loop {
                let is_requested = requests.next_within(POLL_INTERVAL).await;
                let Some(keyring) = shared.upgrade().map(Self) else { return };
                if is_requested || !is_command {
                    // A failure is logged, and shown in the status.
                    let _ = keyring.reload().await;
                }
            }
        });
    }

    /// Reads the root keys again. After a failure the previous keys stay in use.
    pub(crate) async fn reload(&self) -> Result<(), EncryptionError> {
        let Some(source) = self.0.source.get() else { return Ok(()) };
        let source = source.lock().await;
        let result = async { self.set_root_keys(source.load().await?).await }.await;
        let problem = result.as_ref().err().map(EncryptionError::to_string);
        let mut state = self.state();
        if let Some(reason) = &problem
            && problem != state.reload_problem
        {
            tracing::warn!(reason, "failed to reload the root keys; keeping the previous ones");
            state.reload_failures += 1;
        }
        state.reload_problem = problem;
        result
    }
}

fn read_limited(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if reader.take(TEXT_BYTES_MAX + 1).read_to_end(&mut text)? as u64 > TEXT_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {TEXT_BYTES_MAX} bytes")));
    }
    Ok(text)
}

/// Runs a key command, and returns its output. Its error messages are discarded, because they may
/// quote secrets.
fn run(command: &str) -> io::Result<Vec<u8>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).process_group(0);
    let mut child =
        shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let group = Pid::from_child(&child);
    let stdout = child.stdout.take();
    let (sender, finished) = mpsc::sync_channel(1);
    std::thread::Builder::new().name("sprawl-key-command".to_owned()).spawn(move || {
        let text = read_limited(stdout.expect("the output is piped"));
        // The receiver is gone after a timeout.
        let _ = sender.send((text, child.wait()));
    })?;
    let Ok((text, status)) = finished.recv_timeout(COMMAND_TIMEOUT) else {
        // An error means that the command has just ended.
        let _ = kill_process_group(group, Signal::KILL);
        return Err(io::Error::other(format!("it did not finish within {COMMAND_TIMEOUT:?}")));
    };
    let text = text?;
    let status = status?;
    if !status.success() {
        return Err(io::Error::other(format!("it failed ({status}); run it to see its messages")));
    }
    Ok(text)
}

/// Parses one key per line. Ignores blank lines, and comments that start with `#`.
fn parse(text: &[u8]) -> Result<RootKeys, LoadError> {
    let text = crate::text::decode(text).map_err(|_| LoadError::NotUtf8)?;
    let mut keys = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        for line in line.split('\r') {
            let key = line.split('#').next().unwrap_or_default().trim();
            if !key.is_empty() {
                keys.push(decode(key).ok_or(LoadError::InvalidLine(number))?);
            }
        }
    }
    match RootKeys::new(&keys) {
        Some(roots) => Ok(roots),
        None if keys.is_empty() => Err(LoadError::NoKey),
        None => Err(LoadError::TooManyKeys(keys.len())),
    }
}

fn decode(text: &str) -> Option<[u8; KEY_BYTES]> {
    let bytes: Vec<u8> = if text.len() == 2 * KEY_BYTES {
        let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
        let pairs = text.as_bytes().as_chunks::<2>().0.iter();
        pairs.map(|pair| Some(digit(pair[0])? << 4 | digit(pair[1])?)).collect::<Option<_>>()?
    } else {
        let text = text.trim_end_matches('=');
        STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text)).ok()?
    };
    bytes.try_into().ok()
}
