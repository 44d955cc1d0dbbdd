//! End-to-end encryption of the messages that commands publish and print.

use std::ffi::OsString;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::Value;
use sprawl_client::{DecryptionError, Keyring};

use crate::models;
use crate::output::{self, Format};

/// The field of a printed message that replaces the payload if it cannot be decrypted.
pub(crate) const ERROR_FIELD: &str = "decryption_error";

/// The keyring of a command.
#[derive(Debug, Args)]
pub(crate) struct KeyringOption {
    /// The keyring for end-to-end encryption of payloads; see the keyring command
    #[arg(long, value_name = "FILE", env = "SPRAWL_KEYRING", hide_env_values = true)]
    keyring: Option<OsString>,
}

/// The options of a command that prints messages.
#[derive(Debug, Args)]
pub(crate) struct DecryptionOptions {
    #[command(flatten)]
    file: KeyringOption,
    /// Also accept payloads that are not encrypted, despite a keyring
    #[arg(long)]
    allow_plaintext: bool,
}

/// Decrypts the messages of a command, and remembers whether any was unreadable.
#[derive(Debug)]
pub(crate) struct Decryptor {
    keyring: Option<Keyring>,
    allow_plaintext: bool,
    has_failed: bool,
}

impl KeyringOption {
    pub(crate) fn load(&self) -> anyhow::Result<Option<Keyring>> {
        // A variable that a script failed to set must not turn encryption off.
        ensure!(
            self.keyring.as_ref().is_none_or(|path| !path.is_empty()),
            "--keyring (SPRAWL_KEYRING) is empty; name a file, or unset it"
        );
        Ok(self.keyring.as_ref().map(Keyring::load).transpose()?)
    }
}

impl DecryptionOptions {
    pub(crate) fn load(&self) -> anyhow::Result<Decryptor> {
        let keyring = self.file.load()?;
        Ok(Decryptor { keyring, allow_plaintext: self.allow_plaintext, has_failed: false })
    }
}

impl Decryptor {
    /// Replaces the envelope in a message with its payload. Returns `false` if the keyring rejects
    /// it, after a warning; the message then has [`ERROR_FIELD`] instead of a payload.
    pub(crate) fn decrypt(&mut self, message: &mut Value) -> anyhow::Result<bool> {
        self.has_failed |= models::Message::read(message).decode_error.is_some();
        let Some(keyring) = &self.keyring else { return Ok(true) };
        let result = keyring.decrypt(&bytes(message, "payload")?, &bytes(message, "key")?);
        let (field, value) = match result.map(String::from_utf8) {
            Ok(Ok(text)) => ("payload", text),
            Ok(Err(binary)) => ("payload_base64", STANDARD.encode(binary.as_bytes())),
            Err(DecryptionError::NotEncrypted) if self.allow_plaintext => return Ok(true),
            Err(error) => {
                let position = output::position(&models::Message::read(message));
                output::warn(&format!("cannot decrypt {position}: {error}"));
                self.has_failed = true;
                (ERROR_FIELD, error.to_string())
            }
        };
        let fields = message.as_object_mut().context("the node sent an invalid message")?;
        fields.retain(|name, _| name != "payload" && name != "payload_base64");
        fields.insert(field.to_owned(), value.into());
        Ok(field != ERROR_FIELD)
    }

    /// Decrypts a message, and prints it like [`output::message`]. Text omits a rejected one.
    pub(crate) fn print(&mut self, mut message: Value, format: Format) -> anyhow::Result<()> {
        if self.decrypt(&mut message)? || format == Format::Json {
            output::message(&message, format)?;
        }
        Ok(())
    }

    /// Returns whether every message could be decrypted and decoded.
    pub(crate) fn accepted_all(&self) -> bool {
        !self.has_failed
    }
}

/// Returns the bytes of a field that is text or base64. They are empty if it is null.
fn bytes(message: &Value, name: &str) -> anyhow::Result<Vec<u8>> {
    let field = format!("{name}_base64");
    match message[&field].as_str() {
        Some(encoded) => {
            STANDARD.decode(encoded).with_context(|| format!("the node sent an invalid {field}"))
        }
        None => Ok(message[name].as_str().unwrap_or_default().into()),
    }
}
