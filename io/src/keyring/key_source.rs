//! The configured origin of root keys.

use std::fmt;
use std::path::PathBuf;

/// The origin of a node's root keys: text with one base64 or hexadecimal key per line.
#[derive(Clone, PartialEq, Eq)]
pub enum KeySource {
    /// A file that holds the text.
    File(PathBuf),
    /// A shell command that prints the text.
    Command(String),
}

impl fmt::Debug for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "the key file {path:?}"),
            // A command may contain a credential.
            Self::Command(_) => f.write_str("the key command"),
        }
    }
}
